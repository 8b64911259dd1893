// A card for each node. Healthy components share one line, and a node that does not respond shows its last known state.
const nodeCards = (() => {
  const { count, plural, span } = format;

  function create({ name }) {
    return make('li', { class: 'node-card' },
      make('h3', {}, name), make('span', { class: 'role' }), make('p', { class: 'says' }), make('p', { class: 'since' }),
      make('ul', { class: 'parts' }), make('dl', { class: 'facts' }),
      make('details', {}, make('summary'), make('p', { class: 'hint' }), make('ul', { class: 'parts' })));
  }

  function update(card, node) {
    const [, role, says, since, problems, facts, details] = card.children;
    const [line, note, healthyParts] = details.children;
    const { report, status, parts } = node;
    const last = report.last_status;
    setAttribute(card, 'data-health', node.health);
    setAttribute(role, 'data-role', node.role);
    setText(role, node.health === 'down' && last ? `was ${last.node.state}` : node.role);
    setText(says, `${diagnosis.GLYPHS[node.health]} ${healthText(node)}`);
    setText(since, status || report.never_seen ? '' : `since ${format.dateTime(report.unreachable_since_ms)}`);
    showFacts(facts, factsOf(node));
    const healthy = parts.filter((part) => part.state === 'healthy');
    const restarts = healthy.reduce((sum, part) => sum + part.restarts, 0);
    showParts(problems, parts.filter((part) => part.state !== 'healthy'));
    showParts(healthyParts, healthy);
    if (status) {
      setText(line, `${plural(healthy.length, 'component')} healthy${restarts ? `, ${plural(restarts, 'restart')}` : ''}`);
      setText(note, `Term ${count(status.cluster.term)}`);
    } else {
      setText(line, last ? 'Last known state' : 'No known state');
      setText(note, `${last ? `Reported ${format.dateTime(report.reported_ms)}. ` : ''}Now: ${report.reason}`);
    }
  }

  function healthText({ health, report, problem, isForeign }) {
    if (health !== 'down') return problem || 'Healthy';
    if (isForeign) return 'In another cluster';
    return `Down for ${report.never_seen ? 'at least ' : ''}${span(clusterState.now() - report.unreachable_since_ms)}`;
  }

  const share = (part, whole) => `${format.size(part)} of ${format.size(whole)}`;

  function factsOf({ status, member, report: { haddr, last_status: last, resources } }) {
    return [
      ['Address', haddr],
      member?.zone && ['Zone', member.zone],
      member?.tiebreaker ? ['Priority', 'tiebreaker'] : member?.leader_priority && ['Priority', count(member.leader_priority)],
      last && ['Version', last.node.version],
      last && [status ? 'Applied' : 'Last applied', count(last.raft.applied)],
      last && [status ? 'Store size' : 'Last store size', format.size(last.store.disk_bytes)],
      resources?.disk_total_bytes && ['Free disk', share(resources.disk_free_bytes, resources.disk_total_bytes)],
      status?.disk && status.disk.state !== 'open' && ['Disk', status.disk.state],
      resources?.resident_bytes && ['Memory', share(resources.resident_bytes, status.memory.budget_bytes)],
      status && ['Uptime', span(status.node.uptime_ms)],
    ].filter(Boolean);
  }

  function showParts(list, parts) {
    sync(list, parts, (part) => part.name, () => make('li'), (row, { name, state, reason, restarts }) => {
      setAttribute(row, 'data-state', state);
      setText(row, `${name}${reason ? `: ${reason}` : ''}${restarts ? ` (${plural(restarts, 'restart')})` : ''}`);
    });
  }

  return { show: ({ nodes }) => sync($('nodes'), nodes, (node) => node.name, create, update) };
})();
