// Shows the lines in which two values differ. The node finds them, with the same code as the command line.
const diffView = (() => {
  const TAGS = { same: 'span', note: 'span', removed: 'del', added: 'ins' };

  // Every second part is a piece that has changed.
  function line({ kind, parts }) {
    const pieces = parts.flatMap((part, i) => (i % 2 ? [make('mark', {}, ...marked(part))] : marked(part)));
    return make(TAGS[kind], { 'data-kind': kind }, ...pieces);
  }

  const create = (lines) => make('div', { class: 'diff' }, ...lines.map(line));

  // The change of one key between two revisions. It is the first key with its own prefix, if it has changed.
  async function ofKey(key, from, to) {
    const query = bytes.toQuery({ prefix: key, from, to, limit: 1, lines: true, consistency: 'linearizable' });
    const { status, body } = await access.request(`/v1/diff?${query}`);
    if (status !== 200) throw new Error(body.detail);
    const change = body.changes.find((each) => keyApi.field(each, 'key') === key);
    return change ? create(change.lines) : make('p', { class: 'hint' }, 'The value is the same.');
  }

  return { create, ofKey };
})();
