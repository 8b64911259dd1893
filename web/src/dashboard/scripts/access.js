// Signs in and out, and sends requests with the access token.
//
// Invariant: the token stays in this tab, and is sent only to the node that served the page.
const access = (() => {
  const STORED_AS = 'vaultdb-token';
  const REQUEST_TIMEOUT_MS = 15000;

  let token = stored((storage) => storage.getItem(STORED_AS));

  // Browsers may forbid pages to store anything. Then a reload ends the session.
  function stored(use) {
    try {
      return use(sessionStorage);
    } catch {
      return null;
    }
  }

  function keep(next) {
    token = next;
    stored((storage) => (next ? storage.setItem(STORED_AS, next) : storage.removeItem(STORED_AS)));
  }

  // `fetch` with the token.
  function send(path, options = {}) {
    const headers = token ? { ...options.headers, Authorization: `Bearer ${token}` } : options.headers;
    return fetch(path, { ...options, headers });
  }

  // The status and the parsed body of an answer. The status is 0 if there is no complete answer.
  async function request(path, options, parse = JSON.parse) {
    try {
      const answer = await send(path, { ...options, signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) });
      return { status: answer.status, body: (answer.ok ? parse : JSON.parse)(await answer.text()) };
    } catch {
      return { status: 0, body: { detail: 'the node did not answer' } };
    }
  }

  // Whether a change that failed may still take effect. A proxy's 5xx proves nothing.
  const isUnknown = ({ status, body }) => (body.applied ? body.applied !== 'no' : status === 0 || status >= 500);

  function lock(isLocked) {
    document.body.classList.toggle('is-secure', isLocked || Boolean(token));
    $('sign-in').hidden = !isLocked;
    $('sign-out').hidden = isLocked || !token;
  }

  // Shows the form after a request was refused with 401.
  function ask() {
    setText($('sign-in-result'), token ? 'This token is not valid: it is unknown, was revoked or has expired.' : '');
    keep(null);
    lock(true);
    $('token').focus();
  }

  function start(open) {
    $('sign-in').addEventListener('submit', (event) => {
      event.preventDefault();
      keep($('token').value.trim());
      $('token').value = '';
      open();
    });
    $('sign-out').addEventListener('click', () => {
      keep(null);
      // Leaves no data in the page.
      location.reload();
    });
    open();
  }

  return { send, request, isUnknown, ask, start, accept: () => lock(false), isSignedIn: () => Boolean(token) };
})();
