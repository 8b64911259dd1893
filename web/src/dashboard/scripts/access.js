// Signs in and out, and sends requests with the access token, or with the session of a user in its place.
//
// Invariant: the token stays in this tab, and is sent only to the node that served the page. A password is not kept.
const access = (() => {
  const STORED_AS = 'vaultdb-token';
  const USER_STORED_AS = 'vaultdb-user';
  const REQUEST_TIMEOUT_MS = 15000;
  const SESSION_PREFIX = 'vdbu_';

  // This opens the connection after a sign-in.
  let open = null;
  let token = stored((storage) => storage.getItem(STORED_AS));
  // Null with an access token.
  let user = stored((storage) => storage.getItem(USER_STORED_AS));

  // Browsers may forbid pages to store anything. Then a reload ends the session.
  function stored(use) {
    try {
      return use(sessionStorage);
    } catch {
      return null;
    }
  }

  function keep(nextToken, nextUser = null) {
    [token, user] = [nextToken, nextUser];
    for (const [name, value] of [[STORED_AS, token], [USER_STORED_AS, user]]) {
      stored((storage) => (value ? storage.setItem(name, value) : storage.removeItem(name)));
    }
  }

  // `fetch` with the token.
  function send(path, options = {}) {
    const headers = token ? { ...options.headers, Authorization: `Bearer ${token}` } : options.headers;
    return fetch(path, { ...options, headers });
  }

  // The status and the parsed body of an answer. The status is 0 if there is no complete answer. `read` takes a successful answer.
  async function request(path, options, read = (answer) => answer.json()) {
    try {
      const answer = await send(path, { ...options, signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) });
      return { status: answer.status, body: await (answer.ok ? read(answer) : answer.json()) };
    } catch {
      return { status: 0, body: { detail: 'the node did not respond' } };
    }
  }

  // Whether a change that failed may still take effect. A proxy's 5xx proves nothing.
  const isUnknown = ({ status, body }) => (body.applied ? body.applied !== 'no' : status === 0 || status >= 500);

  function lock(isLocked) {
    document.body.classList.toggle('is-secure', isLocked || Boolean(token));
    $('sign-in').hidden = !isLocked;
    $('sign-out').hidden = isLocked || !token;
    $('own-password').hidden = isLocked || !user;
    setText($('sign-out'), user ? `Sign out ${user}` : 'Sign out');
  }

  // Shows the form after a request was refused with 401.
  function ask() {
    const reason = user ? 'Your session has ended. Sign in again.' : 'This token is not valid: it is unknown, was revoked or has expired.';
    const field = $(user ? 'user-name' : 'token');
    setText($('sign-in-result'), token ? reason : '');
    keep(null);
    lock(true);
    field.focus();
  }

  async function signIn(name, password) {
    $('user-password').value = '';
    setText($('sign-in-result'), '');
    const { status, body } = await request('/v1/sessions', { method: 'POST', body: JSON.stringify({ name, password }) });
    if (status !== 200) return setText($('sign-in-result'), `Not signed in: ${body.detail}.`);
    keep(body.token, name);
    return open();
  }

  // An access token stays valid, because programs may use it, too.
  async function signOut() {
    if (token?.startsWith(SESSION_PREFIX)) {
      const { status, body } = await request('/v1/sessions', { method: 'DELETE' });
      const hasEnded = status === 200 || status === 401;
      if (!hasEnded && !confirm(`The session may still be valid: ${body.detail}. Remove it from this tab anyway?`)) return;
    }
    keep(null);
    // The reload leaves no data in the page.
    location.reload();
  }

  function start(nextOpen) {
    open = nextOpen;
    $('with-password').addEventListener('submit', (event) => {
      event.preventDefault();
      signIn($('user-name').value, $('user-password').value);
    });
    $('with-token').addEventListener('submit', (event) => {
      event.preventDefault();
      keep($('token').value.trim());
      $('token').value = '';
      open();
    });
    $('sign-out').addEventListener('click', signOut);
    open();
  }

  return {
    send,
    request,
    isUnknown,
    ask,
    start,
    accept: () => lock(false),
    signInAgain: (password) => signIn(user, password),
    isSignedIn: () => Boolean(token),
    isUser: () => Boolean(user),
    userName: () => user,
  };
})();
