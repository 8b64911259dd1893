// The keys with a prefix, as a tree by "/". A folder is read each time it is opened.
const keyTree = (() => {
  const FOLDER_ROWS_MAX = 2000;

  let openKey = null;
  let selected = null;

  const rows = () => [...$('tree').querySelectorAll('button')];
  const rowOf = (key) => $('tree').querySelector(`.key[data-path="${bytes.percentEncode(key)}"]`);
  const note = (tone, text) => make('li', { class: 'result', 'data-tone': tone }, text);

  // `folder` is the part of the path that the rows above already show.
  function createRow({ path, isFolder }, folder) {
    const label = bytes.toName(path.slice(folder.length) || path);
    const attributes = isFolder
      ? { class: 'folder', 'aria-expanded': false }
      : { class: 'key', 'aria-current': path === selected, 'data-path': bytes.percentEncode(path) };
    const row = button(label, () => (isFolder ? toggle(row, path) : openKey(path)), { ...attributes, title: bytes.toName(path) });
    return make('li', {}, row);
  }

  function toggle(row, path) {
    const content = row.nextElementSibling;
    setAttribute(row, 'aria-expanded', !content);
    if (content) content.remove();
    else load({ list: row.parentElement.appendChild(make('ul')), prefix: path, folder: path }, '');
  }

  // Appends the next rows. A late answer is harmless: its list is no longer in the page.
  async function load(level, start) {
    const { list, prefix, folder } = level;
    const status = list.appendChild(note('plain', 'Loading …'));
    try {
      const { entries, next, isStale } = await keyApi.children(prefix, start);
      status.replaceWith(...entries.map((entry) => createRow(entry, folder)));
      if (list.isConnected) setResult($('tree-result'), 'warn', isStale ? keyApi.STALE_WARNING : '');
      if (list.children.length === 0) list.append(note('plain', prefix ? 'No key has this prefix.' : 'There are no keys yet.'));
      if (next !== null) list.append(moreRow(level, next));
    } catch (error) {
      if (error.status === 403) setResult(status, 'warn', 'Your token cannot list these keys. Enter a prefix that it may read.');
      else setResult(status, 'bad', `Cannot list keys: ${error.message}.`);
    }
  }

  function moreRow(level, start) {
    if (level.list.children.length >= FOLDER_ROWS_MAX) return note('plain', 'There are more keys. Enter a longer prefix.');
    const item = make('li', {}, button('Show more', () => {
      item.previousElementSibling?.firstElementChild.focus();
      item.remove();
      load(level, start);
    }, { class: 'more' }));
    return item;
  }

  // `open` is called with the key that the user chooses.
  function show(prefix, open) {
    openKey = open;
    $('tree').replaceChildren(make('ul'));
    load({ list: $('tree').firstChild, prefix, folder: prefix.slice(0, prefix.lastIndexOf('/') + 1) }, '');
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

  return { show, select, remove, rowOf };
})();
