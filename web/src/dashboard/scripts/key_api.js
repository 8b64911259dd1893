// Reads and writes keys through /v1/kv and /v1/history. Keys and values are byte strings: see bytes.js.
//
// Invariant: every write is conditional on the revision that the user saw.
const keyApi = (() => {
  // For one call of `children`.
  const ENTRIES_MAX = 100;
  // After this time without a leader, a read falls back to the node's own copy.
  const READ_TIMEOUT = '2s';
  // A listing is cut off after this size, because each of its values may have megabytes.
  const LISTED_CHARS_MAX = 4 * 1024 * 1024;
  const STALE_WARNING = "This read could not be confirmed. It shows this node's copy, which may be out of date.";

  const isDots = (segment) => segment === '.' || segment === '..';
  const field = (item, name) => (name in item ? bytes.fromText(item[name]) : atob(item[`${name}_base64`]));

  // Browsers and curl resolve "." and ".." between slashes, which would address another key.
  function pathOf(key) {
    const segments = key.split('/');
    return `/v1/kv/${segments.map(bytes.percentEncode).join(segments.some(isDots) ? '%2F' : '/')}`;
  }

  const commandFor = (key) => command.forPath(pathOf(key), ...(isDots(key) ? ['--path-as-is'] : []));

  // Reads the lines of a streamed listing. The first item is always read, however large it is.
  async function readLines(answer) {
    const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
    const lines = [''];
    let chars = 0;
    let chunk = await reader.read();
    for (; !chunk.done && (lines.length === 1 || chars < LISTED_CHARS_MAX); chunk = await reader.read()) {
      const [rest, ...further] = chunk.value.split('\n');
      lines.push(lines.pop() + rest, ...further);
      chars += chunk.value.length;
    }
    if (!chunk.done) reader.cancel();
    return { items: lines.slice(0, -1).map((line) => JSON.parse(line)), isCut: !chunk.done };
  }

  // Asks for a stream, because a page would leave a cursor on the node and could evict that of another client.
  async function list(range, isStale, route = 'kv') {
    const query = bytes.toQuery({ ...range, consistency: isStale ? 'stale' : 'linearizable', timeout: READ_TIMEOUT });
    const { status, body } = await access.request(`/v1/${route}?${query}`, { headers: { Accept: 'application/x-ndjson' } }, readLines);
    if (status === 200) return { ...body, isStale };
    if ((status === 503 || body.code === 'following') && !isStale) return list(range, true, route);
    throw Object.assign(new Error(body.detail), { status });
  }

  // The next keys and folders directly below `prefix`, and where to continue (null at the end).
  async function children(prefix, start) {
    const { items, isStale } = await list({ prefix, start, separator: '/', keys_only: true, limit: ENTRIES_MAX + 1 }, false);
    const entries = items.map((item) => ({ path: field(item, 'key'), isFolder: Boolean(item.folder) }));
    return { entries: entries.slice(0, ENTRIES_MAX), next: entries[ENTRIES_MAX]?.path ?? null, isStale };
  }

  // The revision of an absent key is null. Unlike a path, a range can name every key.
  async function read(key) {
    const { items: [item], isStale } = await list({ start: key, end: `${key}\0`, authors: true, limit: 1 }, false);
    const { revision = null, lease, time_ms: timeMs, author, note } = item ?? {};
    return { key, value: item ? field(item, 'value') : '', revision, lease, timeMs, author, note, isStale };
  }

  // A page of versions, newest first. The state of a deletion is null.
  async function history(key, range) {
    const { status, body } = await access.request(`/v1/history?${bytes.toQuery({ key, ...range, consistency: 'linearizable' })}`);
    if (status !== 200) throw new Error(body.detail);
    const oldest = body.oldest_revision;
    const versions = body.versions.map(({ revision, time_ms: timeMs, author, note, state }) => ({
      revision,
      timeMs,
      author,
      note,
      state: state && { ...state, value: field(state, 'value') },
      // The version that was current at a compaction stays readable at that revision.
      readableAt: Math.max(revision, oldest),
      isOldest: revision <= Math.max(oldest, 1),
    }));
    return { versions, oldest, hasMore: Boolean(body.next) };
  }

  const newWriteId = () => crypto.getRandomValues(new Uint32Array(4)).join('-');

  // The last write whose outcome is unknown. A repetition has the same Idempotency-Key, and so learns the outcome.
  let unresolved = null;

  // A null value deletes the key; a null revision creates it. The outcome is applied, conflict, refused or unknown.
  async function write({ key, value, revision, lease }) {
    if (isDots(key)) return { outcome: 'refused', detail: 'browsers cannot address this key; use curl --path-as-is' };
    const isRepeated = unresolved?.key === key && unresolved.value === value && unresolved.revision === revision;
    const id = isRepeated ? unresolved.id : newWriteId();
    const headers = { 'Idempotency-Key': id, ...(revision === null ? { 'If-None-Match': '*' } : { 'If-Match': `"${revision}"` }) };
    const options = value === null ? { method: 'DELETE', headers } : { method: 'PUT', headers, body: bytes.toArray(value) };
    const answer = await access.request(pathOf(key) + (lease && value !== null ? `?lease=${lease}` : ''), options);
    // A key ends with its lease.
    const status = answer.body.code === 'lease_not_found' ? 412 : answer.status;
    // If a repetition is refused, the first attempt may still take effect.
    const outcome = { 200: 'applied', 412: 'conflict' }[status] ?? (isRepeated || access.isUnknown(answer) ? 'unknown' : 'refused');
    unresolved = outcome === 'unknown' ? { key, value, revision, id } : null;
    return { outcome, detail: answer.body.detail, revision: answer.body.revision };
  }

  return { STALE_WARNING, field, commandFor, list, children, read, history, newWriteId, write };
})();
