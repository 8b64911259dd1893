// Which keys the user may read and write. The page offers only those actions; the node decides all the same.
const rights = (() => {
  // An end of null means that the range has none.
  const ALL = [{ start: '', end: null }];

  let read = ALL;
  let write = ALL;

  // Returns the smallest key above all keys with the prefix.
  function endOf(prefix) {
    const stem = prefix.replace(/\xff+$/, '');
    return stem ? stem.slice(0, -1) + String.fromCharCode(stem.charCodeAt(stem.length - 1) + 1) : null;
  }

  const covers = (ranges, start, end) => ranges.some((range) => range.start <= start && (range.end === null || (end !== null && end <= range.end)));
  const toRange = ({ start_base64: start, end_base64: end }) => ({ start: atob(start), end: end === null ? null : atob(end) });

  // If the node does not tell, the page offers everything.
  async function load() {
    const { status, body } = await access.request('/v1/caller');
    [read, write] = status === 200 ? [body.read.map(toRange), body.write.map(toRange)] : [ALL, ALL];
  }

  // Returns the readable prefixes that begin with `prefix`. A permission for a single key or another range is not among them.
  const prefixesWithin = (prefix) => read.filter(({ start, end }) => start.startsWith(prefix) && end === endOf(start)).map(({ start }) => start);

  return {
    load,
    prefixesWithin,
    mayRead: (prefix) => covers(read, prefix, endOf(prefix)),
    mayWrite: (prefix) => covers(write, prefix, endOf(prefix)),
    mayWriteKey: (key) => covers(write, key, `${key}\0`),
    mayReadAny: () => read.length > 0,
    mayWriteAny: () => write.length > 0,
  };
})();
