// The list of access tokens, for admins.
const tokens = (() => {
  const REFRESH_MS = 30000;

  let refresh = null;

  async function show() {
    clearTimeout(refresh);
    if (!access.isSignedIn()) return;
    const { status, body } = await access.request('/v1/tokens');
    // Others than admins are refused, and need not ask again.
    if (status === 403) $('tokens').hidden = true;
    else refresh = setTimeout(show, REFRESH_MS);
    if (status !== 200) return;
    $('tokens').hidden = false;
    sync($('token-rows'), body.tokens, ({ name }) => name, ({ name }) => {
      const control = button('Revoke', () => revoke(name), { 'aria-label': `Revoke ${name}` });
      return make('tr', {}, make('th', { scope: 'row' }, name), make('td', { 'data-label': 'Allows' }), make('td', { 'data-label': 'Expires' }),
        make('td', {}, control));
    }, (row, entry) => {
      setText(row.children[1], grantsOf(entry));
      setText(row.children[2], expiryOf(entry));
    });
  }

  function grantsOf({ read, write, monitor, operator, admin, join }) {
    if (admin) return 'everything';
    const keys = (verb, prefixes) => prefixes.map((prefix) => `${verb} ${prefix ? `the prefix ${prefix}` : 'all keys'}`);
    return [...keys('read', read), ...keys('write', write), monitor && 'monitor', operator && 'operator', join && 'join'].filter(Boolean).join(', ');
  }

  function expiryOf({ expires_ms: time, overlap_until_ms: overlapEnd }) {
    const own = time === null ? 'never' : time <= Date.now() ? 'expired' : format.dateTime(time);
    return overlapEnd ? `${own}; the replaced token: ${format.dateTime(overlapEnd)}` : own;
  }

  async function revoke(name) {
    if (!confirm(`Revoke the token ${name}? Its clients lose their access at once.`)) return;
    const answer = await access.request(`/v1/tokens/${encodeURIComponent(name)}`, { method: 'DELETE' });
    if (answer.status === 200) setResult($('token-result'), 'good', `✓ ${name} is revoked.`);
    else if (access.isUnknown(answer)) setResult($('token-result'), 'warn', `Outcome unknown: ${name} may still be valid. Try again.`);
    else setResult($('token-result'), 'bad', `✕ ${name}: ${answer.body.detail}`);
    show();
  }

  return { show };
})();
