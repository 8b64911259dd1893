// The view "Keys": connects the address, the search field, the tree, the selected key and the dialogs.
const keyBrowser = (() => {
  const TYPING_PAUSE_MS = 300;
  // So many of the user's own folders are named and opened. Each takes requests of its own.
  const OWN_FOLDERS_MAX = 12;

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

  // A user who may read all keys with a prefix has no folders of its own there.
  const ownFolders = (prefix) => (rights.mayRead(prefix) ? [] : rights.prefixesWithin(prefix).slice(0, OWN_FOLDERS_MAX));

  function showOwnFolders() {
    const link = (path) => make('li', {}, make('a', { href: address.of('keys', path.endsWith('/') ? { folder: path } : { prefix: path }) }, bytes.toName(path)));
    $('own-folders').replaceChildren(...ownFolders('').map(link));
    $('key-new').hidden = !rights.mayWriteAny();
  }

  // Without a path, the page shows the folder of the prefix, or else the user's first own one.
  function showFolder(path) {
    keyFolder.show(path || (listed?.endsWith('/') ? listed : ownFolders(listed ?? '').find((own) => own.endsWith('/'))));
    keyTable.show(keyFolder.current(), choose);
    $('key-changes').hidden = !rights.mayRead(narrowestPrefix());
  }

  function remember(isTentative) {
    const selection = shown ? { key: shown.key, show: isHistory && 'history' } : { folder };
    if (listed !== null) address.record('keys', { prefix: listed, ...selection }, isTentative);
  }

  // Opens the folders on the way to `revealed`.
  function list(prefix, revealed) {
    clearTimeout(typing);
    listed = prefix;
    showOwnFolders();
    keyTree.show(prefix, [...ownFolders(prefix), ...(revealed ? [revealed] : [])], { onKey: choose, onFolder });
    keySearch.show(prefix, choose);
    showFolder(null);
    keyWatch.start(prefix, () => Promise.all([keyTree.refresh(), keyTable.refresh(), refreshKey()]));
  }

  function onFolder(path) {
    folder = path;
    showFolder(folder);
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
    showFolder(folder);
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
    keyTable.show('');
    show(null);
    for (const id of ['tree', 'own-folders', 'key-author', 'key-name', 'key-value', 'key-command', 'key-result']) $(id).replaceChildren();
  }

  // Never moves the focus. An open dialog keeps its draft, and the revision that it began with.
  async function refreshKey() {
    const before = shown;
    const found = before && await keyApi.read(before.key).catch(() => null);
    if (!found || found.isStale || shown !== before) return;
    // A write of this page does not tell its time and author.
    showAuthor(found);
    if (found.revision === before.revision) return;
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
    showAuthor(shown);
    $('key-history').hidden = revision === null;
    for (const id of ['key-edit', 'key-delete']) $(id).hidden = revision === null || !rights.mayWriteKey(shown.key);
    sync($('key-formats'), formats, (name) => name, (name) => button(name, () => showValue(name)));
    showValue(formats.includes(wantedFormat) ? wantedFormat : formats[0]);
  }

  function showAuthor({ timeMs, author, note }) {
    const parts = [timeMs && `Changed ${format.dateTime(timeMs)}`, author && `by ${author}`];
    $('key-author').replaceChildren(make('bdi', {}, parts.filter(Boolean).join(' ')), note ? make('bdi', { class: 'note' }, note) : '');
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
    keyEditor.edit({ key: rights.mayWrite('') ? typedPrefix() : narrowestPrefix(), value: '', revision: null }, (stored) => {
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
