// The view "Usage": keys, bytes and recent writes for each next part of a path. It reads only when asked to, because a
// read can pass millions of keys.
const usage = (() => {
  const PARTS_MAX = 100;
  const MEASURES = ['bytes', 'keys', 'writes'];
  const SEPARATORS = [...$('usage-separator').options].map((option) => option.value);
  const NOTHING = { bytes: 0, keys: 0, writes: 0 };

  let wanted = null;
  // Of the latest read. Answers to earlier ones are ignored.
  let readNumber = 0;

  const report = (tone, text) => setResult($('usage-result'), tone, text);

  function linkTo(changes) {
    const { prefix, by, separator } = { ...wanted, ...changes };
    return address.of('usage', { prefix, by: by !== MEASURES[0] && by, separator: separator !== SEPARATORS[0] && separator });
  }

  function showPath() {
    const { prefix, separator } = wanted;
    const names = prefix.split(separator).map((name, i, all) => (i < all.length - 1 ? name + separator : name)).filter(Boolean);
    const steps = ['All keys', ...names.map(bytes.toName)].map((name, i) => (
      make('a', { href: linkTo({ prefix: names.slice(0, i).join('') }), 'aria-current': i === names.length && 'location' }, name)));
    $('usage-path').replaceChildren(...steps.map((step) => make('li', {}, step)));
  }

  function partOf(found) {
    const path = keyApi.field(found, 'key');
    const folder = wanted.prefix.slice(0, wanted.prefix.lastIndexOf(wanted.separator) + 1);
    const link = found.folder ? linkTo({ prefix: path }) : address.of('keys', { prefix: wanted.prefix, key: path });
    return { ...found, link, name: bytes.toName(path.slice(folder.length) || path) };
  }

  function createRow(part, total) {
    const name = part.link ? make('a', { href: part.link }, part.name) : part.name;
    const cells = MEASURES.map((measure) => make('td', {}, format.bareAmount(measure, part)));
    const row = make('tr', {}, make('th', { scope: 'row' }, name), ...cells);
    row.style.setProperty('--share', `${(100 * part[wanted.by]) / (total[wanted.by] || 1)}%`);
    return row;
  }

  function showAmounts(parts, rest, total) {
    usageMap.show(parts, wanted?.by, total);
    const rows = [...parts, ...(rest.keys || rest.writes ? [{ ...rest, name: 'All others' }] : [])];
    $('usage-rows').replaceChildren(...rows.map((part) => createRow(part, total)));
    $('usage-table').hidden = rows.length === 0;
  }

  function showAnswer({ total, parts, rest, unread, window_ms: windowMs }) {
    showAmounts(parts.map(partOf), rest, total);
    const [size, keys, writes] = MEASURES.map((measure) => format.amount(measure, total));
    setText($('usage-total'), `${size} in ${keys} · ${writes} in the last ${format.span(windowMs).replace(/ 0 \w+$/, '')}`);
    const isRough = unread.keys > 0 || [total, ...parts].some((part) => !part.exact);
    $('usage-exact').hidden = !isRough;
    if (isRough) report('warn', 'There are too many keys to read quickly. "All others" may hide large entries, and ≥ marks a lower bound.');
    else if (total[wanted.by] > 0) report('plain', '');
    else if (total.keys > 0) report('plain', 'Nobody has written these keys recently.');
    else report('plain', wanted.prefix ? 'No key has this prefix.' : 'There are no keys yet.');
  }

  function showQuotas(quotas) {
    const cell = (show, used, max) => make('td', {}, max === null ? show(used) : `${show(used)} of ${show(max)}${used >= max ? ', full' : ''}`);
    $('quota-rows').replaceChildren(...quotas.map((quota) => make('tr', {}, make('th', { scope: 'row' }, quota.prefix || 'All keys'),
      cell(format.size, quota.bytes, quota.bytes_max), cell(format.count, quota.keys, quota.keys_max))));
    $('quotas').hidden = quotas.length === 0;
  }

  async function load(isExact) {
    const number = ++readNumber;
    const { prefix, separator, by } = wanted;
    report('plain', 'Loading …');
    const query = bytes.toQuery({ prefix, separator, sort: by, limit: PARTS_MAX, ...(isExact && { exact: true }) });
    const [{ status, body }, listed] = await Promise.all([access.request(`/v1/usage?${query}`), access.request('/v1/quotas')]);
    if (number !== readNumber) return;
    showQuotas(listed.body.quotas ?? []);
    if (status === 200) showAnswer(body);
    else if (status === 403) report('warn', 'Your token cannot read these keys. Enter a prefix that it may read.');
    else report('bad', `Cannot show the usage: ${body.detail}.`);
  }

  // Leaves nothing for the next user who signs in.
  function clear() {
    readNumber += 1;
    showAmounts([], NOTHING, NOTHING);
    showQuotas([]);
    setText($('usage-total'), '');
    $('usage-exact').hidden = true;
  }

  function show({ prefix = '', by, separator }) {
    // The link that has the focus is about to be removed.
    if (document.activeElement.matches('#usage-view :is(.tile, li a, th a)')) $('usage-title').focus();
    const known = (choices, given) => (choices.includes(given) ? given : choices[0]);
    wanted = { prefix, by: known(MEASURES, by), separator: known(SEPARATORS, separator) };
    clear();
    showPath();
    $('usage-prefix').value = bytes.toName(prefix);
    $('usage-separator').value = wanted.separator;
    $('usage-keys').href = address.of('keys', { prefix });
    $('usage-tab').href = linkTo({});
    for (const choice of $('usage-measures').children) setAttribute(choice, 'aria-pressed', choice.value === wanted.by);
    load(false);
  }

  function go(changes) {
    const link = linkTo(changes);
    if (link === linkTo({})) load(false);
    else location.hash = link;
  }

  for (const choice of $('usage-measures').children) choice.addEventListener('click', () => go({ by: choice.value }));
  $('usage-separator').addEventListener('change', ({ target }) => go({ separator: target.value }));
  $('usage-exact').addEventListener('click', () => {
    $('usage-title').focus();
    load(true);
  });
  $('usage-search').addEventListener('submit', (event) => {
    event.preventDefault();
    go({ prefix: bytes.fromName($('usage-prefix').value) });
  });

  return { show, clear };
})();
