// The view "Keys": connects the address, the search field, the tree, the selected key and the dialogs.
const keyBrowser = (() => {
  const TYPING_PAUSE_MS = 300;

  // The prefix of the tree; null while another view is shown.
  let listed = null;
  // The folder that was opened last.
  let folder = null;
  // Its revision is null if the key does not exist.
  let shown = null;
  let isHistory = false;
  // Of the latest read. Answers to earlier ones are ignored.
  let readNumber = 0;
  let typing = null;

  const report = (tone, text) => setResult($('key-result'), tone, text);
  const typedPrefix = () => bytes.fromName($('prefix').value);
  const narrowestPrefix = () => (keyFolder.current().startsWith(typedPrefix()) ? keyFolder.current() : typedPrefix());

  function remember(isTentative) {
    const selection = shown ? { key: shown.key, show: isHistory && 'history' } : { folder };
    if (listed !== null) address.record('keys', { prefix: listed, ...selection }, isTentative);
  }

  // Opens the folders on the way to `revealed`.
  function list(prefix, revealed) {
    clearTimeout(typing);
    listed = prefix;
    keyTree.show(prefix, revealed, { onKey: choose, onFolder });
    keySearch.show(prefix, choose);
    keyFolder.show(prefix);
    keyWatch.start(prefix, () => Promise.all([keyTree.refresh(), refreshKey()]));
  }

  function onFolder(path) {
    folder = path;
    keyFolder.show(folder);
    remember(true);
  }

  function search(isTentative) {
    folder = null;
    list(typedPrefix(), null);
    remember(isTentative);
  }

  // Shows what an address names.
  function follow(values) {
    const { prefix = '', key = '', folder: wantedFolder = null } = values;
    const isOutOfSight = key ? key !== shown?.key && !keyTree.rowOf(key) : wantedFolder && wantedFolder !== folder;
    if (prefix !== listed || isOutOfSight) {
      $('prefix').value = bytes.toName(prefix);
      list(prefix, key || wantedFolder);
    }
    folder = wantedFolder;
    keyFolder.show(folder ?? prefix);
    $('keys-tab').href = address.of('keys', values);
    const wantsHistory = values.show === 'history';
    if (key === shown?.key) {
      if (wantsHistory !== isHistory) showPane(wantsHistory || shown.revision === null);
      return;
    }
    show(null);
    report('plain', '');
    if (key) open(key, wantsHistory);
  }

  // Leaves nothing for the next user who signs in.
  function leave() {
    clearTimeout(typing);
    listed = null;
    keyWatch.stop();
    keySearch.show('');
    keyFolder.show('');
    show(null);
    for (const id of ['tree', 'key-name', 'key-value', 'key-command', 'key-result']) $(id).replaceChildren();
  }

  // Never moves the focus. An open dialog keeps its draft, and the revision that it began with.
  async function refreshKey() {
    const before = shown;
    const found = before && await keyApi.read(before.key).catch(() => null);
    if (!found || found.isStale || shown !== before || found.revision === before.revision) return;
    keyHistory.offerNewer();
    if (found.revision === null) {
      report('warn', 'This key was deleted. You see an earlier value.');
      return;
    }
    shown = found;
    render($('key-value').dataset.format);
    report('plain', '');
  }

  async function open(key, wantsHistory) {
    const number = ++readNumber;
    const found = await keyApi.read(key).catch((error) => ({ error }));
    if (number !== readNumber) return false;
    if (found.error) {
      report('bad', `Cannot read ${bytes.toName(key)}: ${found.error.message}.`);
      return false;
    }
    show(found, wantsHistory || found.revision === null);
    report('warn', found.isStale ? keyApi.STALE_WARNING : '');
    return true;
  }

  async function choose(key) {
    if (await open(key, false)) remember(false);
  }

  // Null shows no key.
  function show(stored, wantsHistory = false) {
    shown = stored;
    readNumber += 1;
    keyTree.select(stored?.key ?? null);
    $('keys-view').classList.toggle('has-key', Boolean(stored));
    showPane(wantsHistory);
    if (!stored) return;
    setText($('key-name'), bytes.toName(stored.key));
    $('key-command').replaceChildren(command.block(keyApi.commandFor(stored.key), 'Copy as curl'));
    render(null);
    $('key-name').focus();
  }

  function showPane(wantsHistory) {
    isHistory = wantsHistory;
    $('key').classList.toggle('has-history', isHistory);
    setAttribute($('key-history'), 'aria-pressed', isHistory);
    keyHistory.show(isHistory ? shown.key : null, (stored) => showSaved(stored, 'Restored'));
  }

  function render(wantedFormat) {
    const { value, revision, lease } = shown;
    const formats = valueView.formatsOf(value);
    const facts = [format.plural(value.length, 'byte'), `revision ${format.count(revision)}`, ...(lease ? [`ends with lease ${lease}`] : [])];
    setText($('key-facts'), revision === null ? 'This key does not exist.' : facts.join(' · '));
    for (const id of ['key-edit', 'key-delete', 'key-history']) $(id).hidden = revision === null;
    sync($('key-formats'), formats, (name) => name, (name) => button(name, () => showValue(name)));
    showValue(formats.includes(wantedFormat) ? wantedFormat : formats[0]);
  }

  function showValue(shownAs) {
    for (const choice of $('key-formats').children) setAttribute(choice, 'aria-pressed', choice.textContent === shownAs);
    valueView.show($('key-value'), shown.value, shownAs);
  }

  function close() {
    const row = shown && keyTree.rowOf(shown.key);
    show(null);
    remember(false);
    report('plain', '');
    (row ?? $('prefix')).focus();
  }

  function showSaved(stored, verb = 'Saved') {
    show(stored, isHistory);
    remember(false);
    report('good', `${verb} at revision ${format.count(stored.revision)}.`);
    // The answer to a repeated write can be older than the last refresh.
    refreshKey();
  }

  function create() {
    keyEditor.edit({ key: typedPrefix(), value: '', revision: null }, (stored) => {
      if (!stored.key.startsWith(typedPrefix())) $('prefix').value = bytes.toName(stored.key);
      if (listed !== null) list(typedPrefix(), stored.key);
      showSaved(stored);
    });
  }

  function remove() {
    const { key } = shown;
    keyEditor.confirmDelete(shown, async (isDeleted) => {
      if (isDeleted) {
        keyTree.remove(key);
        close();
        report('good', `Deleted ${bytes.toName(key)}. `);
        $('key-result').append(make('a', { href: address.of('keys', { prefix: listed, key, show: 'history' }) }, 'Show its history'));
      } else if (await open(key, isHistory)) report('bad', 'Not deleted: the key has changed since you opened it.');
    });
  }

  $('search').addEventListener('submit', (event) => {
    event.preventDefault();
    search(false);
  });
  $('prefix').addEventListener('input', () => {
    clearTimeout(typing);
    typing = setTimeout(() => search(true), TYPING_PAUSE_MS);
  });
  $('key-new').addEventListener('click', create);
  $('key-changes').addEventListener('click', () => keyChanges.open(narrowestPrefix()));
  $('key-edit').addEventListener('click', () => keyEditor.edit(shown, showSaved));
  $('key-history').addEventListener('click', () => {
    showPane(!isHistory);
    remember(false);
  });
  $('key-delete').addEventListener('click', remove);
  $('key-close').addEventListener('click', close);
  $('key').addEventListener('keydown', (event) => event.key === 'Escape' && close());

  return { follow, leave };
})();
