// The view "Keys": connects the search field, the tree, the selected key and the dialogs.
const keyBrowser = (() => {
  const TYPING_PAUSE_MS = 300;

  let shown = null;
  // Of the latest read. Answers to earlier ones are ignored.
  let readNumber = 0;
  let typing = null;

  const report = (tone, text) => setResult($('key-result'), tone, text);

  function search() {
    clearTimeout(typing);
    const prefix = bytes.fromName($('prefix').value);
    keyTree.show(prefix, open);
    keyWatch.start(prefix, () => Promise.all([keyTree.refresh(), refreshKey()]));
  }

  // Never moves the focus. An open dialog keeps its draft, and the revision that it began with.
  async function refreshKey() {
    const before = shown;
    const found = before && await keyApi.read(before.key).catch(() => null);
    if (!found || found.isStale || shown !== before || found.revision === before.revision) return;
    if (found.revision === null) {
      report('warn', 'This key was deleted. You see an earlier value.');
      return;
    }
    shown = found;
    render($('key-value').dataset.format);
    report('plain', '');
  }

  async function open(key) {
    const number = ++readNumber;
    const found = await keyApi.read(key).catch((error) => ({ error }));
    if (number !== readNumber) return;
    if (found.error) report('bad', `Cannot read ${bytes.toName(key)}: ${found.error.message}.`);
    else if (found.revision === null) showAbsent(key, 'warn', `${bytes.toName(key)} no longer exists.`);
    else {
      show(found);
      report('warn', found.isStale ? keyApi.STALE_WARNING : '');
    }
  }

  // Null shows no key.
  function show(stored) {
    shown = stored;
    readNumber += 1;
    keyTree.select(stored?.key ?? null);
    $('keys-view').classList.toggle('has-key', Boolean(stored));
    if (!stored) return;
    setText($('key-name'), bytes.toName(stored.key));
    $('key-command').replaceChildren(command.block(keyApi.commandFor(stored.key), 'Copy as curl'));
    render(null);
    $('key-name').focus();
  }

  function render(wantedFormat) {
    const { value, revision, lease } = shown;
    const formats = valueView.formatsOf(value);
    setText($('key-facts'), `${format.plural(value.length, 'byte')} · revision ${format.count(revision)}${lease ? ` · ends with lease ${lease}` : ''}`);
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
    report('plain', '');
    (row ?? $('prefix')).focus();
  }

  function showAbsent(key, tone, text) {
    keyTree.remove(key);
    close();
    report(tone, text);
  }

  function showSaved(stored) {
    show(stored);
    report('good', `Saved at revision ${format.count(stored.revision)}.`);
    // The answer to a repeated write can be older than the last refresh.
    refreshKey();
  }

  function create() {
    keyEditor.edit({ key: bytes.fromName($('prefix').value), value: '', revision: null }, (stored) => {
      if (!stored.key.startsWith(bytes.fromName($('prefix').value))) $('prefix').value = bytes.toName(stored.key);
      search();
      showSaved(stored);
    });
  }

  function remove() {
    const { key } = shown;
    keyEditor.confirmDelete(shown, async (isDeleted) => {
      if (isDeleted) {
        showAbsent(key, 'good', `Deleted ${bytes.toName(key)}.`);
        return;
      }
      await open(key);
      if (shown?.key === key) report('bad', 'Not deleted: the key has changed since you opened it.');
    });
  }

  // Leaves nothing for the next user who signs in.
  function clear() {
    show(null);
    for (const id of ['tree', 'key-name', 'key-value', 'key-command', 'key-result', 'changes-rows']) $(id).replaceChildren();
  }

  $('search').addEventListener('submit', (event) => {
    event.preventDefault();
    search();
  });
  $('prefix').addEventListener('input', () => {
    clearTimeout(typing);
    typing = setTimeout(search, TYPING_PAUSE_MS);
  });
  $('key-new').addEventListener('click', create);
  $('key-changes').addEventListener('click', () => keyChanges.open(bytes.fromName($('prefix').value)));
  $('key-edit').addEventListener('click', () => keyEditor.edit(shown, showSaved));
  $('key-delete').addEventListener('click', remove);
  $('key-close').addEventListener('click', close);
  $('key').addEventListener('keydown', (event) => event.key === 'Escape' && close());

  return { search, clear };
})();
