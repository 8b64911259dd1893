// The versions of the selected key, newest first. The list stands still while the key changes, so that it can be read.
const keyHistory = (() => {
  const PAGE_VERSIONS = 20;

  // `last` is the oldest version in the list. Answers for another list are ignored.
  let list = null;

  function summaryOf({ revision, timeMs, author, note, state }) {
    const what = state ? `${state.version === 1 ? 'Created' : 'Set'}, ${format.plural(state.value.length, 'byte')}` : 'Deleted';
    const time = timeMs ? make('time', { datetime: new Date(timeMs).toISOString() }, format.dateTime(timeMs)) : make('span', {}, 'Time unknown');
    return make('summary', {}, time, ' ', make('span', { class: 'hint' }, `${what} · revision ${format.count(revision)}`),
      author ? make('span', { class: 'hint author' }, `by ${author}`) : '', note ? make('bdi', { class: 'hint note' }, note) : '');
  }

  function valueOf({ value }) {
    const element = make('pre', { class: 'value' });
    valueView.show(element, value);
    return element;
  }

  // What the version changed. The state before the oldest one is compacted.
  async function changeOf(key, { revision, state, isOldest }) {
    if (isOldest) return state ? valueOf(state) : '';
    return diffView.ofKey(key, revision - 1, revision)
      .catch((error) => make('p', { class: 'result', 'data-tone': 'bad' }, `Cannot show the change: ${error.message}.`));
  }

  function createRow({ key, restored }, version, isCurrent) {
    const [content, actions] = [make('div'), make('div', { class: 'actions' })];
    const row = make('details', { 'data-revision': version.revision }, summaryOf(version), make('div', { class: 'stack' }, actions, content));
    let wantsValue = false;
    async function showContent() {
      const wanted = wantsValue;
      const element = wanted ? valueOf(version.state) : await changeOf(key, version);
      if (wanted === wantsValue) content.replaceChildren(element);
    }
    if (version.state && !version.isOldest) {
      actions.append(button('Whole value', ({ target }) => {
        wantsValue = !wantsValue;
        setText(target, wantsValue ? 'Only the change' : 'Whole value');
        showContent();
      }, { class: 'whole' }));
    }
    if (version.state && !isCurrent && rights.mayWriteKey(key)) {
      actions.append(button('Restore this version …', () => keyRestore.open(key, version, restored), { class: 'restore' }));
    }
    row.addEventListener('toggle', () => row.open && showContent());
    row.open = isCurrent;
    return make('li', {}, row);
  }

  function endOf({ last }, oldest) {
    if (oldest > 1) return `Earlier versions are not known: the history begins at revision ${format.count(oldest)}.`;
    return last ? '' : 'This key has no versions.';
  }

  async function loadMore() {
    const own = list;
    if (own.isLoading) return;
    own.isLoading = true;
    const range = { limit: PAGE_VERSIONS, ...(own.last && { before: own.last.revision }) };
    const page = await keyApi.history(own.key, range).catch((error) => ({ error }));
    own.isLoading = false;
    if (own !== list) return;
    if (page.error) {
      setResult($('history-result'), 'bad', `Cannot show the history: ${page.error.message}.`);
      return;
    }
    const rows = page.versions.map((version, i) => createRow(own, version, i === 0 && !own.last));
    $('history-rows').append(...rows);
    if (own.last) rows[0]?.querySelector('summary').focus();
    own.last = page.versions.at(-1) ?? own.last;
    $('history-older').hidden = !page.hasMore;
    setResult($('history-result'), 'plain', page.hasMore ? '' : endOf(own, page.oldest));
  }

  // A null key shows nothing. `restored` is called with the key after a version was restored.
  function show(key, restored) {
    list = key === null ? null : { key, restored, last: null, isLoading: false };
    $('history-rows').replaceChildren();
    $('history-older').hidden = $('history-newer').hidden = true;
    setResult($('history-result'), 'plain', list ? 'Loading …' : '');
    if (list) loadMore();
  }

  $('history-older').addEventListener('click', loadMore);
  $('history-newer').addEventListener('click', () => {
    $('key-name').focus();
    show(list.key, list.restored);
  });

  return { show, offerNewer: () => { $('history-newer').hidden = !list; } };
})();
