// Keeps the stream from /v1/cluster open, and says when the page's data is old.
const connection = (() => {
  const STREAM_TIMEOUT_MS = 5000;
  const BACKOFF_MS_MIN = 500;
  const BACKOFF_MS_MAX = 15000;
  const TICK_MS = 500;
  const { own } = clusterState;

  let listener = null;
  // Aborts the current stream.
  let stream = null;
  let hasData = false;
  let receivedAt = 0;
  let lostAt = null;
  let retryAt = null;
  let backoffMs = BACKOFF_MS_MIN;

  // Calls `onAccess` with the status 200, 401 or 403, and after 200 `onFrame` with each frame.
  async function open(nextListener) {
    stream?.abort();
    const current = new AbortController();
    [listener, stream, retryAt, receivedAt] = [nextListener, current, null, performance.now()];
    const options = { headers: { Accept: 'text/event-stream' }, signal: current.signal };
    const answer = await access.send('/v1/cluster', options).catch(() => null);
    if (answer?.ok || answer?.status === 403) await rights.load();
    if (stream !== current) return;
    if (answer?.status === 401 || answer?.status === 403) {
      [stream, lostAt] = [null, null];
      listener.onAccess(answer.status);
    } else if (answer?.ok) {
      listener.onAccess(answer.status);
      await read(answer.body.getReader());
    }
    if (stream === current) disconnect();
    show();
  }

  // Reads server-sent events until the stream ends. An EventSource could not send a token.
  async function read(reader) {
    const decoder = new TextDecoder();
    let text = '';
    for (;;) {
      const { done, value } = await reader.read().catch(() => ({ done: true }));
      if (done) return;
      // A snapshot with a day of traffic takes a while on a slow network.
      receivedAt = performance.now();
      const messages = (text + decoder.decode(value, { stream: true })).split('\n\n');
      text = messages.pop();
      for (const message of messages) receive(JSON.parse(message.slice(message.indexOf('data: ') + 'data: '.length)));
    }
  }

  function receive(frame) {
    if (lostAt !== null) announce(`${own} is reachable again.`);
    [hasData, lostAt, backoffMs] = [true, null, BACKOFF_MS_MIN];
    listener.onFrame(frame);
    show();
  }

  function disconnect() {
    stream.abort();
    stream = null;
    if (lostAt === null) announce(`${own}, which serves this page, is unreachable.`);
    lostAt ??= receivedAt;
    // With jitter, so that not all pages reconnect at once.
    retryAt = performance.now() + backoffMs * (1 + Math.random() / 2);
    backoffMs = Math.min(backoffMs * 2, BACKOFF_MS_MAX);
  }

  function show() {
    const isLost = lostAt !== null;
    document.body.classList.toggle('is-away', isLost);
    $('away').hidden = !isLost;
    setAttribute($('link'), 'data-state', isLost ? 'lost' : hasData ? 'live' : 'waiting');
    setText($('link-text'), isLost ? `${own} is unreachable` : hasData ? `Live from ${own}` : `Connecting to ${own}`);
    if (!isLost) return;
    const others = clusterState.nodes().filter((node) => node.name !== own && node.reachable);
    setText($('away-text'), `${own}, which serves this page, has been unreachable for ${format.span(performance.now() - lostAt)}. `
      + `The data below is old. Reconnecting …${others.length ? ' Try another node:' : ''}`);
    sync($('away-links'), others, (node) => node.haddr, ({ name, haddr }) => make('a', { href: `//${haddr}/` }, name));
  }

  setInterval(() => {
    if (stream && performance.now() - receivedAt > STREAM_TIMEOUT_MS) disconnect();
    else if (retryAt !== null && performance.now() >= retryAt) open(listener);
    show();
  }, TICK_MS);

  return { open };
})();
