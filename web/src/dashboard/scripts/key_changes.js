// The dialog "Changes": shows a diff, and undoes it.
//
// Invariant: an undo names the two revisions of the diff that is shown, so it touches no later change.
const keyChanges = (() => {
  const ROWS_MAX = 100;
  const VALUE_CHARS_MAX = 200;

  let prefix = '';
  // The request that undoes what is shown, or the rest of it; null if there is nothing to undo.
  let undoPath = null;
  // What that undo has done so far.
  let progress = null;
  // Of the latest diff. Answers to earlier ones are ignored.
  let readNumber = 0;

  const report = (tone, text) => setResult($('changes-result'), tone, text);

  function path(route, parameters) {
    const query = Object.entries(parameters).map(([name, value]) => `&${name}=${encodeURIComponent(value)}`);
    return `/v1/${route}?prefix=${bytes.percentEncode(prefix)}${query.join('')}`;
  }

  // The node does not know the browser's time zone.
  function momentOf(text) {
    const [, date, time] = text.match(/^(?:(\d{4}-\d\d-\d\d)[ T])?(\d\d?(?::\d\d){1,2})$/) ?? [];
    return (time && new Date(`${date ?? format.date(Date.now())}T${time.replace(/^\d:/, '0$&')}`).toJSON()) ?? text;
  }

  function valueCell(found, tone) {
    if (!found) return make('td', { class: 'hint' }, 'absent');
    const text = found.value ?? bytes.toName(atob(found.value_base64).slice(0, VALUE_CHARS_MAX + 1));
    const shown = text.length > VALUE_CHARS_MAX ? `${text.slice(0, VALUE_CHARS_MAX)} …` : text;
    return text ? make('td', {}, make('code', { 'data-tone': tone }, shown)) : make('td', { class: 'hint' }, 'empty');
  }

  function showRows(changes, nextUndoPath) {
    undoPath = nextUndoPath;
    $('changes-undo').disabled = !undoPath;
    $('changes-table').hidden = changes.length === 0;
    $('changes-rows').replaceChildren(...changes.map((change) => {
      const name = make('th', { scope: 'row' }, make('code', {}, bytes.toName(keyApi.field(change, 'key'))));
      if (change.before?.lease || change.after?.lease) name.append(make('p', { class: 'hint' }, 'Has a lease: not undone'));
      return make('tr', {}, name, valueCell(change.before, 'bad'), valueCell(change.after, 'good'));
    }));
  }

  async function load(range) {
    const number = ++readNumber;
    showRows([], null);
    $('changes-since').focus();
    $('changes-revert').hidden = true;
    report('plain', 'Loading …');
    const { status, body } = await access.request(path('diff', { ...range, limit: ROWS_MAX, consistency: 'linearizable' }));
    if (number !== readNumber) return;
    if (status !== 200) {
      report('bad', `Cannot show the changes: ${body.detail}.`);
      return;
    }
    const { from, from_ms: fromMs, to, changes, next } = body;
    progress = { keys: 0, leased: 0, revert: null, isUncertain: false };
    showRows(changes, changes.length ? path('undo', { from: to, to: from }) : null);
    const time = fromMs === undefined ? '' : ` (${format.dateTime(fromMs)})`;
    const changed = `${format.plural(changes.length, 'key')} changed from revision ${from}${time} to ${to}.`;
    report(next ? 'warn' : 'plain', next ? `More than ${changed} Undo also affects those that are not shown.` : changed);
  }

  const loadTyped = () => load({ from: momentOf($('changes-since').value.trim()) });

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
    $('changes-search').inert = $('changes-revert').hidden = true;
    while (undoPath && !failure) {
      report('plain', `Waiting for the cluster … ${done()} so far.`);
      failure = await undoNextParts();
    }
    $('changes-search').inert = false;
    $('changes-revert').hidden = !progress.revert;
    // If a repetition is refused, the first attempt may still take effect.
    progress.isUncertain ||= Boolean(failure) && access.isUnknown(failure);
    if (progress.isUncertain) report('warn', `Outcome unknown: at least ${done()}. It is safe to try again. Cause: ${failure.body.detail}.`);
    else if (failure) report('bad', `Stopped with ${done()}: ${failure.body.detail}.`);
    else {
      $('changes').querySelector('.cancel').focus();
      showRows([], null);
      report('good', `Done: ${done()}.`);
    }
  }

  function open(keyPrefix) {
    prefix = keyPrefix;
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

  return { open };
})();
