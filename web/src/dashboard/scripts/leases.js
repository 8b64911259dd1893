// The view "Leases": one page of leases, the locks that they hold or wait for, and the dialog that revokes one.
const leases = (() => {
  const REFRESH_MS = 2000;
  const LEASES_MAX = 100;
  // Each takes up to three requests per refresh.
  const LOCKS_MAX = 20;
  const CONTENDERS_MAX = 10;
  const HOLDER_CHARS_MAX = 80;

  // The leases after which this page and the next one begin.
  let [after, next] = [null, null];
  let refresh = null;
  // Of the latest read. Answers to earlier ones are ignored.
  let readNumber = 0;
  let shown = [];
  // The lease of the open dialog.
  let revoking = null;

  const keysOf = (lease) => lease.keys.map((item) => keyApi.field(item, 'key'));
  const ageOf = (lease) => format.span(Date.now() - lease.granted_ms);
  const remainderOf = (lease) => `${format.span(lease.remaining_ms)} of ${format.span(lease.ttl_ms)}`;
  const nameOf = (holder, lease) => holder?.slice(0, HOLDER_CHARS_MAX) || (lease ? `lease ${lease}` : 'a key without a lease');

  // The key of a lock is its name, a slash and the lease.
  function lockNames(page) {
    const keys = page.flatMap((lease) => keysOf(lease).filter((key) => key.endsWith(`/${lease.lease}`)));
    return [...new Set(keys.map((key) => key.slice(0, key.lastIndexOf('/'))))].sort();
  }

  async function waitersOf(name, lock) {
    if (!lock.waiting) return '–';
    const { items } = await keyApi.list({ prefix: `${name}/`, limit: CONTENDERS_MAX }, false).catch(() => ({ items: [] }));
    const waiters = items.filter((item) => item.lease !== lock.lease).sort((a, b) => a.revision - b.revision);
    const rest = lock.waiting > waiters.length ? [`${format.count(lock.waiting - waiters.length)} more`] : [];
    return [...waiters.map((item) => nameOf(item.value, item.lease)), ...rest].join('\n');
  }

  // Null if the lock is free by now.
  async function lockRow(name, page) {
    const { status, body: lock } = await access.request(`/v1/locks/${bytes.percentEncode(name)}`);
    if (status !== 200) return [bytes.toName(name), `Unknown: ${lock.detail}`, '–', '–', '–'];
    if (!lock.locked) return null;
    const lease = page.find((each) => each.lease === lock.lease) ?? (await access.request(`/v1/leases/${lock.lease}`)).body;
    const times = lease.ttl_ms ? `${ageOf(lease)} old\n${format.span(lease.remaining_ms)} left` : '–';
    return [bytes.toName(name), nameOf(lock.holder, lock.lease), String(lock.fence), times, await waitersOf(name, lock)];
  }

  const keyLines = (lease) => [...keysOf(lease).map(bytes.toName), ...(lease.more_keys ? ['…'] : [])].join('\n');
  const leaseRow = (lease) => [lease.lease, lease.owner ?? '–', ageOf(lease), remainderOf(lease), keyLines(lease) || '–'];
  const revokeCell = (id) => make('td', {}, button('Revoke …', () => confirmRevoke(id), { 'aria-label': `Revoke lease ${id}` }));

  function confirmRevoke(id) {
    const lease = shown.find((each) => each.lease === id);
    revoking = { id, isUncertain: false };
    setText($('revoke-title'), `Revoke lease ${id}?`);
    setText($('revoke-keys'), keyLines(lease));
    setText($('revoke-result'), '');
    $('revoke').showModal();
  }

  async function revoke() {
    setResult($('revoke-result'), 'plain', 'Waiting for the cluster …');
    const answer = await access.request(`/v1/leases/${revoking.id}`, { method: 'DELETE' });
    if (answer.status === 200 || answer.body.code === 'lease_not_found') {
      $('revoke').close();
      $('leases-title').focus();
      setResult($('revoked'), 'good', `Lease ${revoking.id} ${answer.status === 200 ? 'is revoked' : 'has ended'}.`);
      if (!$('leases-view').hidden) load();
      return;
    }
    // If a repetition is refused, the first attempt may still take effect.
    revoking.isUncertain ||= access.isUnknown(answer);
    if (revoking.isUncertain) setResult($('revoke-result'), 'warn', 'Outcome unknown: the lease may or may not be revoked. It is safe to try again.');
    else setResult($('revoke-result'), 'bad', `Not revoked: ${answer.body.detail}.`);
  }

  // `lastCell` creates the controls of a row from its name.
  function showRows(id, rows, lastCell) {
    const [, ...columns] = $(id).parentElement.tHead.querySelectorAll('th');
    const create = ([name]) => make('tr', {}, make('th', { scope: 'row' }),
      ...columns.map((column) => make('td', { 'data-label': column.textContent })), lastCell?.(name) ?? '');
    sync($(id), rows, ([name]) => name, create, (row, cells) => cells.forEach((text, i) => setText(row.children[i], text)));
    $(id).parentElement.hidden = rows.length === 0;
  }

  async function load() {
    clearTimeout(refresh);
    const number = ++readNumber;
    const { status, body } = await access.request(`/v1/leases?limit=${LEASES_MAX}${after ? `&after=${after}` : ''}`);
    const page = body.leases ?? [];
    const names = lockNames(page);
    const locks = (await Promise.all(names.slice(0, LOCKS_MAX).map((name) => lockRow(name, page)))).filter(Boolean);
    if (number !== readNumber) return;
    refresh = setTimeout(load, REFRESH_MS);
    [shown, next] = [page, body.next];
    const scope = after || next ? ' on this page' : '';
    const lockCount = names.length > LOCKS_MAX ? `${locks.length} of ${names.length} locks` : format.plural(locks.length, 'lock');
    setText($('lock-count'), status === 200 ? lockCount + scope : '');
    setText($('lease-count'), status === 200 ? format.plural(page.length, 'lease') + scope : '');
    setResult($('leases-result'), 'bad', status === 200 ? '' : `Cannot show the leases: ${body.detail}.`);
    $('leases-first').hidden = !after;
    $('leases-next').hidden = !next;
    showRows('lock-rows', locks);
    showRows('lease-rows', page.map(leaseRow), revokeCell);
  }

  // Leaves nothing for the next user who signs in.
  function stop() {
    clearTimeout(refresh);
    readNumber += 1;
    for (const id of ['lock-rows', 'lease-rows']) showRows(id, []);
    for (const id of ['revoked', 'revoke-keys']) setText($(id), '');
  }

  function turnTo(lease) {
    after = lease;
    $('leases-title').focus();
    load();
  }

  connectDialog($('revoke'), revoke, () => true);
  $('leases-first').addEventListener('click', () => turnTo(null));
  $('leases-next').addEventListener('click', () => turnTo(next));

  return { load, stop };
})();
