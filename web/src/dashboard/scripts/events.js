// The timeline. Reports of the same occurrence, such as a leader change that every node saw, share one row.
const events = (() => {
  const EVENTS_MAX = 2000;
  const ROWS_MAX = 200;
  const SAME_OCCURRENCE_MS = 5000;
  const ANNOUNCE_INTERVAL_MS = 3000;
  const ANNOUNCED_MAX = 3;

  // Title and tone of each kind of event.
  const KINDS = {
    started: ['Started', 'plain'],
    stopped: ['Stopped', 'plain'],
    degraded: ['Degraded', 'warn'],
    panicked: ['Panicked', 'bad'],
    hung: ['Not responding', 'bad'],
    failed: ['Failed', 'bad'],
    stepped_aside: ['Leadership transferred', 'accent'],
    escalated: ['Exiting', 'bad'],
    restarted: ['Restarted', 'good'],
    recovered: ['Recovered', 'good'],
    repaired: ['Repaired', 'good'],
    rebuilt: ['Rebuilt', 'good'],
    quarantined: ['Quarantined', 'bad'],
    read_only: ['No room for values', 'warn'],
    history_discarded: ['History discarded', 'warn'],
    peer_unreachable: ['Peer lost', 'warn'],
    peer_back: ['Peer back', 'good'],
    leader_changed: ['Leader changed', 'accent'],
    phase_changed: ['Phase changed', 'accent'],
    fault_injected: ['Fault injected', 'bad'],
    fault_cleared: ['Fault cleared', 'good'],
    unreachable: ['Node down', 'bad'],
    reachable: ['Node up', 'good'],
  };

  // Oldest first.
  let known = new Map();
  let rows = [];
  const downSince = new Map();
  const announced = { ids: null, atMs: 0 };

  const kindOf = ({ what }) => KINDS[what] ?? [what.replaceAll('_', ' '), 'plain'];
  const isProblem = (event) => ['warn', 'bad'].includes(kindOf(event)[1]);

  // A node cannot report that it is down, so the page adds these events.
  function reachability({ name, health, report }) {
    const { unreachable_since_ms: sinceMs, reason, never_seen: isEarlier } = report;
    const isDown = health === 'down';
    if (isDown === downSince.has(name)) return [];
    if (isDown) {
      downSince.set(name, sinceMs);
      return [{ time_ms: sinceMs, what: 'unreachable', detail: `${isEarlier ? 'at this time or earlier: ' : ''}${reason}` }];
    }
    downSince.delete(name);
    return [{ time_ms: clusterState.now(), what: 'reachable', detail: '' }];
  }

  // Equal for reports of the same occurrence. A term has at most one leader.
  function occurrenceOf({ id, node, what, component, detail, term, peer }) {
    if (what === 'leader_changed') return `term ${term}`;
    if (what === 'started' || what === 'stopped') return `${what} ${node}`;
    return component === 'cluster' || what === 'phase_changed' ? `${what} ${peer ?? detail}` : id;
  }

  // Leaves out what "Peer lost" already says, and recoveries from problems that are not shown, such as starting.
  function withoutRepetitions(all) {
    const problems = new Map();
    return all.flatMap((event) => {
      const source = `${event.node} ${event.component}`;
      if (event.what === 'recovered') return problems.delete(source) ? [event] : [];
      if (event.component !== 'cluster' || event.what !== 'degraded' || !event.findings?.length) {
        if (isProblem(event) && event.what !== 'peer_unreachable') problems.set(source, event.detail);
        return [event];
      }
      const detail = event.findings.filter(({ kind }) => kind !== 'unreachable').map(({ text }) => text).join('; ');
      if (!detail || problems.get(source) === detail) return [];
      problems.set(source, detail);
      return [{ ...event, detail }];
    });
  }

  function group(all) {
    const latest = new Map();
    const groups = [];
    for (const event of all) {
      const occurrence = occurrenceOf(event);
      const row = latest.get(occurrence);
      const isRepeated = row?.nodes.has(event.node) && event.component === 'cluster';
      if (row && (event.what === 'leader_changed' || (!isRepeated && event.time_ms - row.time_ms <= SAME_OCCURRENCE_MS))) {
        row.nodes.add(event.node);
        if (row.component !== event.component) row.component = null;
      } else {
        groups.push({ ...event, nodes: new Set([event.node]) });
        latest.set(occurrence, groups.at(-1));
      }
    }
    return groups.reverse();
  }

  function add(nodes) {
    for (const node of nodes) {
      for (const event of [...node.report.events, ...reachability(node)]) {
        const id = `${node.name}/${event.time_ms}/${event.seq ?? event.what}`;
        known.set(id, { ...event, id, node: node.name });
      }
    }
    known = new Map([...known].sort(([, a], [, b]) => a.time_ms - b.time_ms).slice(-EVENTS_MAX));
    rows = group(withoutRepetitions([...known.values()]));
    announceNew();
  }

  // At a rate that a screen reader can follow.
  function announceNew() {
    if (announced.ids && performance.now() - announced.atMs < ANNOUNCE_INTERVAL_MS) return;
    const added = rows.filter((row) => announced.ids && !announced.ids.has(row.id) && kindOf(row)[1] !== 'plain');
    announced.ids = new Set(rows.map((row) => row.id));
    if (added.length === 0) return;
    announced.atMs = performance.now();
    const told = added.slice(0, ANNOUNCED_MAX).map((row) => `${row.node}, ${row.component ?? 'node'}: ${kindOf(row)[0]}.`).reverse();
    const more = added.length - told.length;
    announce(`${told.join(' ')}${more ? ` ${format.plural(more, 'other event')}.` : ''}`);
  }

  function createRow(row) {
    const [title, tone] = kindOf(row);
    const iso = new Date(row.time_ms).toISOString();
    return make('li', { 'data-tone': tone, 'data-what': row.what },
      make('p', {}, make('b', {}, title), ` ${row.detail}`),
      make('time', { datetime: iso, title: iso }, format.dateTime(row.time_ms)), make('span', { class: 'who' }));
  }

  function show() {
    setOptions($('filter-node'), [{ value: '', text: 'All nodes' }, ...clusterState.nodes().map(({ name }) => ({ value: name, text: name }))]);
    const [node, kind] = [$('filter-node').value, $('filter-kind').value];
    const shown = rows.filter((row) => (!node || row.nodes.has(node)) && (!kind || isProblem(row) === (kind === 'problems')));
    $('no-events').hidden = shown.length > 0;
    sync($('events'), shown.slice(0, ROWS_MAX), (row) => row.id, createRow, (element, row) => {
      setText(element.lastChild, row.nodes.size > 1 ? `seen by ${row.nodes.size} nodes` : `${row.node} ${row.component ?? ''}`.trim());
    });
  }

  for (const id of ['filter-node', 'filter-kind']) $(id).addEventListener('change', show);

  return { add, show, failureTimes: () => rows.filter((row) => kindOf(row)[1] === 'bad').map((row) => row.time_ms) };
})();
