// The keys of the open folder with their values, times and authors, and the switch that hides all values.
//
// Invariant: while values are hidden, the table does not fetch them.
const keyTable = (() => {
  const ROWS_MAX = 200;
  const VALUE_CHARS_MAX = 200;
  const STORED_AS = 'vaultdb-hides-values';

  // The folder that is shown, and the function that opens a key. Responses for another one are ignored.
  let wanted = null;

  const isHiding = () => $('hide-values').checked;
  const report = (tone, text) => setResult($('table-result'), tone, text);

  // A long name wraps after its separators, and not within a word.
  const breakable = (name) => name.split(/(?<=[/_.:])/).flatMap((part) => [part, make('wbr')]);

  function valueOf(item) {
    if (!('value' in item || 'value_base64' in item)) return ['hidden'];
    const value = keyApi.field(item, 'value');
    const text = bytes.toText(value);
    if (!text) return [make('span', { class: 'hint' }, value ? `${format.plural(value.length, 'byte')}, not text` : 'empty')];
    return marked(text.length > VALUE_CHARS_MAX ? `${text.slice(0, VALUE_CHARS_MAX)} …` : text);
  }

  function createRow({ folder, onKey }, item) {
    const key = keyApi.field(item, 'key');
    const name = button('', () => onKey(key), { title: bytes.toName(key) });
    fill(name, {}, breakable(bytes.toName(key.slice(folder.length) || key)));
    const cell = (label, ...children) => make('td', { 'data-label': label }, make('div', {}, ...children));
    return make('tr', {}, make('th', { scope: 'row' }, name),
      cell('Value', ...valueOf(item)),
      cell('Changed', item.time_ms ? make('time', { title: format.dateTime(item.time_ms) }, `${format.date(item.time_ms)} ${format.time(item.time_ms)}`) : 'unknown'),
      cell('By', make('bdi', {}, item.author ?? 'unknown'), item.note ? make('p', { class: 'hint note' }, item.note) : ''));
  }

  async function refresh() {
    const own = wanted;
    if (!own) return;
    // Only a listing of one level leaves out the keys that the user may not read.
    const level = rights.mayRead(own.folder) ? {} : { separator: '/' };
    const range = { prefix: own.folder, ...level, keys_only: isHiding(), authors: true, limit: ROWS_MAX + 1 };
    const { items = [], isCut, error } = await keyApi.list(range, false).catch((failure) => ({ error: failure }));
    if (own !== wanted) return;
    const keys = items.slice(0, ROWS_MAX).filter((item) => !item.folder);
    const idOf = (item) => `${item.revision} ${range.keys_only} ${bytes.percentEncode(keyApi.field(item, 'key'))}`;
    sync($('table-rows'), keys, idOf, (item) => createRow(own, item));
    $('table-rows').parentElement.hidden = keys.length === 0;
    if (error) report('bad', `Cannot list the keys: ${error.message}.`);
    else if (isCut || items.length > ROWS_MAX) report('plain', 'The folder has more keys than the table shows. Find them in the tree.');
    else report('plain', keys.length ? '' : items.length ? 'Open a folder within this one.' : 'The folder has no keys.');
  }

  // An empty folder name shows no table.
  function show(folder, onKey) {
    if (folder === (wanted?.folder ?? '')) return;
    wanted = folder ? { folder, onKey } : null;
    $('keys-view').classList.toggle('has-folder', Boolean(folder));
    setText($('table-title'), bytes.toName(folder) || 'Folder');
    $('table-rows').replaceChildren();
    report('plain', folder && 'Loading …');
    refresh();
  }

  // Browsers may forbid pages to store anything. Then the choice lasts until a reload.
  function stored(use) {
    try {
      return use(localStorage);
    } catch {
      return null;
    }
  }

  const obeySwitch = () => document.body.classList.toggle('hides-values', isHiding());

  $('hide-values').checked = stored((storage) => storage.getItem(STORED_AS)) === 'true';
  obeySwitch();
  $('hide-values').addEventListener('change', () => {
    stored((storage) => storage.setItem(STORED_AS, isHiding()));
    obeySwitch();
    // A response that is on its way may still have the values.
    wanted &&= { ...wanted };
    $('table-rows').replaceChildren();
    refresh();
  });

  return { show, refresh };
})();
