// The dialog "Changes": shows a diff, and undoes it.
//
// Invariant: an undo names the two revisions of the diff that is shown, so it touches no later change.
const keyChanges = (() => {
  const ROWS_MAX = 100;

  let prefix = '';
  // The request that undoes what is shown, or the rest of it; null if there is nothing to undo.
  let undoPath = null;
  // What that undo has done so far.
  let progress = null;
  // Of the latest diff. Answers to earlier ones are ignored.
  let readNumber = 0;

  const report = (tone, text) => setResult($('changes-result'), tone, text);

  const path = (route, parameters) => `/v1/${route}?${bytes.toQuery({ prefix, ...parameters })}`;

  // An undo cannot restore a key that had a lease, nor delete one that was created with a lease.
  const isLeased = ({ before, after }) => Boolean((before ?? after).lease);

  // `mayHaveLeased` tells whether the list marks a key as not undone, or has more keys than it shows.
  function undoPathFor(revisions, mayHaveLeased) {
    const keys = prefix ? { prefix } : { all: true };
    return `/v1/undo?${bytes.toQuery({ ...keys, ...revisions, ...(mayHaveLeased && { skip_leased: true }) })}`;
  }

  function createRow({ before, after, lines, ...item }) {
    const key = keyApi.field(item, 'key');
    const link = make('a', { class: 'key-name', href: address.of('keys', { prefix, key, show: 'history' }) }, bytes.toName(key));
    link.addEventListener('click', () => $('changes').close());
    const what = before && after ? 'Changed' : after ? 'Created' : 'Deleted';
    const lease = isLeased({ before, after }) ? ' · Has a lease: not undone' : '';
    return make('li', {}, make('p', { class: 'bar' }, link, make('span', { class: 'hint' }, what + lease)), diffView.create(lines));
  }

  function logRow({ revision, time_ms: timeMs, author, note, keys: [first], count }) {
    const what = `${first.deleted ? 'deleted' : 'set'} ${bytes.toName(keyApi.field(first, 'key'))}${count > 1 ? ` and ${format.count(count - 1)} more` : ''}`;
    const when = `${timeMs ? format.dateTime(timeMs) : 'Time unknown'} · revision ${format.count(revision)}`;
    return make('li', {}, make('bdi', { class: 'author' }, author ?? 'An unknown client'), ` ${what} `, make('span', { class: 'hint' }, when),
      note ? make('p', { class: 'hint note' }, note) : '');
  }

  async function showAuthors(number, since, until) {
    const { body: { entries = [], next } } = await access.request(path('log', { since, before: until + 1, limit: ROWS_MAX }));
    if (number !== readNumber) return;
    $('changes-log').hidden = !entries.some(({ author, note }) => author || note);
    $('changes-log-rows').replaceChildren(...entries.map(logRow), next ? make('li', { class: 'hint' }, 'vaultdb log has the earlier changes.') : '');
  }

  function showRows(changes, nextUndoPath) {
    $('changes-log').hidden = true;
    $('changes-log-rows').replaceChildren();
    undoPath = nextUndoPath;
    $('changes-undo').disabled = !undoPath;
    $('changes-list').hidden = changes.length === 0;
    $('changes-rows').replaceChildren(...changes.map(createRow));
  }

  async function load(range) {
    const number = ++readNumber;
    showRows([], null);
    $('changes-since').focus();
    $('changes-revert').hidden = true;
    report('plain', 'Loading …');
    const { status, body } = await access.request(path('diff', { ...range, limit: ROWS_MAX, lines: true, consistency: 'linearizable' }));
    if (number !== readNumber) return;
    if (status !== 200) {
      report('bad', `Cannot show the changes: ${body.detail}.`);
      return;
    }
    const { from, from_ms: fromMs, to, changes, next } = body;
    progress = { keys: 0, leased: 0, revert: null, isUncertain: false };
    showRows(changes, changes.length ? undoPathFor({ from: to, to: from }, Boolean(next) || changes.some(isLeased)) : null);
    showAuthors(number, from, to);
    const time = fromMs === undefined ? '' : ` (${format.dateTime(fromMs)})`;
    const changed = `${format.plural(changes.length, 'key')} changed from revision ${from}${time} to ${to}.`;
    report(next ? 'warn' : 'plain', next ? `More than ${changed} Undo also affects those that are not shown.` : changed);
  }

  // The node reads the time, as it does for all clients.
  const loadTyped = () => load({ from: bytes.fromText($('changes-since').value.trim()), tz: format.zoneName() });

  // Returns the answer if the request failed.
  async function undoNextParts() {
    const answer = await access.request(undoPath, { method: 'POST' });
    if (answer.status !== 200) return answer;
    const { parts, already_undone: alreadyUndone, leased, revert, next, error } = answer.body;
    progress.keys += parts.reduce((sum, part) => sum + part.restored + part.deleted, alreadyUndone);
    progress.leased += leased;
    progress.revert = revert && { from: revert.from, to: (progress.revert ?? revert).to };
    progress.isUncertain = false;
    undoPath = next;
    return error && { body: error };
  }

  async function undo() {
    const done = () => `${format.plural(progress.keys, 'key')} undone${progress.leased ? `, ${format.count(progress.leased)} with a lease left alone` : ''}`;
    let failure = null;
    $('changes-search').inert = $('changes-list').inert = $('changes-revert').hidden = true;
    while (undoPath && !failure) {
      report('plain', `Waiting for the cluster … ${done()} so far.`);
      failure = await undoNextParts();
    }
    $('changes-search').inert = $('changes-list').inert = false;
    $('changes-revert').hidden = !progress.revert;
    // If a repetition is refused, the first attempt may still take effect.
    progress.isUncertain ||= Boolean(failure) && access.isUnknown(failure);
    if (progress.isUncertain) report('warn', `Outcome unknown: at least ${done()}. It is safe to try again. Cause: ${failure.body.detail}.`);
    else if (failure) report('bad', `Stopped with ${done()}: ${failure.body.detail}.`);
    else {
      $('changes').querySelector('.cancel').focus();
      showRows([], null);
      if (progress.leased) report('warn', `Done in part: ${done()}.`);
      else report('good', `Done: ${done()}.`);
    }
  }

  function open(keyPrefix) {
    prefix = keyPrefix;
    $('changes-undo').hidden = !rights.mayWrite(prefix);
    setText($('changes-title'), prefix ? `Changes of ${bytes.toName(prefix)}*` : 'Changes of all keys');
    $('changes').showModal();
    loadTyped();
  }

  connectDialog($('changes'), undo, () => true);
  $('changes-search').addEventListener('submit', (event) => {
    event.preventDefault();
    event.stopPropagation();
    loadTyped();
  });
  $('changes-revert').addEventListener('click', () => load({ from: progress.revert.to, to: progress.revert.from }));

  return { open, clear: () => showRows([], null) };
})();
