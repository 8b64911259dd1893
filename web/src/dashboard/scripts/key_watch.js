// Keeps the key browser current. A watch only tells that something has changed; the page then reads again what it shows.
//
// Invariant: the work does not grow with the rate of writes, because each watch is closed at its first change.
const keyWatch = (() => {
  const PAUSE_MS_MIN = 500;
  // The pause after a slow refresh is this many times as long as the refresh.
  const PAUSE_FACTOR = 4;
  const PREFIXES_MAX = 64;
  const RETRY_MS = 3000;
  // A node reports progress every few seconds.
  const SILENCE_MS_MAX = 15000;
  const CHANGE = /\nevent: (set|delete|compacted)\n/;
  // Enough for a line that is split between two chunks.
  const OVERLAP_CHARS = 32;

  let wanted = null;
  let running = null;

  function showState(isLive) {
    setAttribute($('keys-live'), 'data-state', isLive ? 'live' : 'waiting');
    setText($('keys-live').lastChild, isLive ? 'Live' : 'Not live');
  }

  // False if the stream ends or falls silent first.
  async function untilChange(body) {
    const reader = body.pipeThrough(new TextDecoderStream()).getReader();
    const close = () => reader.cancel().catch(() => {});
    let [text, chunk] = ['\n', {}];
    while (!chunk.done && !CHANGE.test(text)) {
      const silence = setTimeout(close, SILENCE_MS_MAX);
      chunk = await reader.read().catch(() => ({ done: true }));
      clearTimeout(silence);
      text = text.slice(-OVERLAP_CHARS) + (chunk.value ?? '');
    }
    close();
    return !chunk.done;
  }

  async function follow({ prefix, refresh }, signal) {
    const own = rights.mayRead(prefix) ? [] : rights.prefixesWithin(prefix).slice(0, PREFIXES_MAX);
    const query = (own.length ? own : [prefix]).map((each) => bytes.toQuery({ prefix: each })).join('&');
    while (!signal.aborted) {
      const answer = await access.send(`/v1/watch?${query}`, { signal }).catch(() => null);
      if (signal.aborted) return;
      showState(answer?.ok);
      if (answer?.status === 401 || answer?.status === 403) return;
      let pauseMs = RETRY_MS;
      if (answer?.ok) {
        // The watch begins before the reads, so no change falls between them.
        const [began, changed] = [performance.now(), untilChange(answer.body)];
        await refresh();
        pauseMs = Math.max(PAUSE_MS_MIN, (performance.now() - began) * PAUSE_FACTOR);
        if (!await changed && !signal.aborted) showState(false);
      }
      await new Promise((resolve) => setTimeout(resolve, pauseMs));
    }
  }

  // A hidden tab does not watch: all tabs share six connections to a node.
  function restart(next) {
    running?.abort();
    [wanted, running] = [next, new AbortController()];
    if (wanted && !document.hidden) follow(wanted, running.signal);
  }

  document.addEventListener('visibilitychange', () => restart(wanted));

  return { start: (prefix, refresh) => restart({ prefix, refresh }), stop: () => restart(null) };
})();
