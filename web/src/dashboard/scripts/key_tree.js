// The keys with a prefix, as a tree by "/". A folder is read each time it is opened.
const keyTree = (() => {
  const FOLDER_ROWS_MAX = 2000;
  const MORE = { text: 'Show more' };

  // The state of each list.
  const levels = new WeakMap();
  let listener = null;
  // The folders on the way to these paths open by themselves.
  let revealed = [];
  let selected = null;

  const rows = () => [...$('tree').querySelectorAll('button')];
  const rowOf = (key) => $('tree').querySelector(`.key[data-path="${bytes.percentEncode(key)}"]`);
  const note = ({ tone, text }) => make('li', { class: 'result', 'data-tone': tone }, text);

  // `folder` is the part of the path that the rows above already show.
  function createRow({ path, isFolder }, folder) {
    const label = bytes.toName(path.slice(folder.length) || path);
    const attributes = isFolder
      ? { class: 'folder', 'aria-expanded': false }
      : { class: 'key', 'aria-current': path === selected, 'data-path': bytes.percentEncode(path) };
    const row = button(label, () => (isFolder ? choose(row, path, folder) : listener.onKey(path)), { ...attributes, title: bytes.toName(path) });
    const item = make('li', {}, row);
    if (isFolder && revealed.some((each) => each.startsWith(path))) toggle(row, path);
    return item;
  }

  function choose(row, path, parent) {
    revealed = [];
    toggle(row, path);
    listener.onFolder(row.nextElementSibling ? path : parent);
  }

  function toggle(row, path) {
    const content = row.nextElementSibling;
    setAttribute(row, 'aria-expanded', !content);
    if (content) content.remove();
    else addLevel(row.parentElement, path, path);
  }

  // `next` is where the keys that are not shown begin, `rowsMin` how many rows the user has asked for.
  function addLevel(parent, prefix, folder) {
    const level = { list: parent.appendChild(make('ul')), prefix, folder, entries: [], next: '', rowsMin: 0, reading: Promise.resolve() };
    levels.set(level.list, level);
    showMore(level);
  }

  function showMore(level) {
    render(level, { tone: 'plain', text: 'Loading …' });
    enqueue(level, async () => {
      if (level.next !== null) Object.assign(level, await extend(level, level));
      level.rowsMin = level.entries.length;
    });
  }

  // Reads all open folders again. Rows that stay keep their focus and their content.
  async function refresh() {
    for (const level of [...$('tree').querySelectorAll('ul')].map((list) => levels.get(list))) {
      await enqueue(level, async () => {
        let found = { entries: [], next: '' };
        do found = await extend(level, found);
        while (found.next !== null && found.entries.length < level.rowsMin);
        Object.assign(level, found);
      });
    }
  }

  async function extend({ list, prefix }, found) {
    const { entries, next, isStale } = await keyApi.children(prefix, found.next);
    if (list.isConnected) setResult($('tree-result'), 'warn', isStale ? keyApi.STALE_WARNING : '');
    return { entries: [...found.entries, ...entries], next };
  }

  // One read of a level at a time. A late answer is harmless: its list is no longer in the page.
  function enqueue(level, read) {
    level.reading = level.reading.then(() => level.list.isConnected && read())
      .then(() => lastRow(level), failureRow)
      .then((last) => render(level, last));
    return level.reading;
  }

  function lastRow({ prefix, entries, next }) {
    if (entries.length === 0) return { tone: 'plain', text: prefix ? 'No key has this prefix.' : `There are no keys${rights.mayRead('') ? '' : ' in your folders'} yet.` };
    if (next === null) return null;
    return entries.length < FOLDER_ROWS_MAX ? MORE : { tone: 'plain', text: 'There are more keys. Enter a longer prefix.' };
  }

  function failureRow({ status, message }) {
    if (status === 403) return { tone: 'warn', text: `You may read no key${rights.mayReadAny() ? ' with this prefix' : '. Ask an admin for a grant'}.` };
    return { tone: 'bad', text: `Cannot list keys: ${message}.` };
  }

  function render(level, last) {
    const create = (row) => (row === MORE ? moreRow(level) : row === last ? note(row) : createRow(row, level.folder));
    sync(level.list, level.entries.concat(last ?? []), (row) => row.text ?? bytes.percentEncode(row.path), create);
  }

  function moreRow(level) {
    const item = make('li', {}, button(MORE.text, () => {
      item.previousElementSibling?.firstElementChild.focus();
      showMore(level);
    }, { class: 'more' }));
    return item;
  }

  // Calls `onKey` with the key that the user chooses, and `onFolder` with the folder that the user is in.
  function show(prefix, paths, nextListener) {
    [revealed, listener] = [paths, nextListener];
    $('tree').replaceChildren();
    addLevel($('tree'), prefix, prefix.slice(0, prefix.lastIndexOf('/') + 1));
  }

  function select(key) {
    selected = key;
    const current = key && rowOf(key);
    for (const row of $('tree').querySelectorAll('.key')) setAttribute(row, 'aria-current', row === current);
  }

  // Also removes the folders that become empty.
  function remove(key) {
    let item = rowOf(key)?.parentElement;
    while (item?.matches('li li:only-child')) item = item.parentElement.parentElement;
    item?.remove();
  }

  $('tree').addEventListener('keydown', (event) => {
    const [row, all] = [event.target, rows()];
    const step = (by) => all[all.indexOf(row) + by]?.focus();
    const expanded = row.getAttribute('aria-expanded');
    const act = {
      ArrowDown: () => step(1),
      ArrowUp: () => step(-1),
      ArrowRight: () => (expanded === 'false' ? row.click() : step(1)),
      ArrowLeft: () => (expanded === 'true' ? row.click() : row.closest('ul')?.previousElementSibling?.focus()),
    }[event.key];
    if (!act || event.altKey || event.metaKey) return;
    event.preventDefault();
    act();
  });

  return { show, refresh, select, remove, rowOf };
})();
