// What the page knows about the cluster: the sum of all frames from /v1/cluster.
const clusterState = (() => {
  const SECONDS_MAX = 330;
  const MINUTES_MAX = 1440;

  const nodes = new Map();
  let clockAheadMs = 0;

  function append(kept, added, max) {
    const last = kept.at(-1)?.time_ms ?? 0;
    return kept.concat(added.filter((sample) => sample.time_ms > last)).slice(-max);
  }

  function apply(frame) {
    clockAheadMs = frame.time_ms - Date.now();
    const known = new Map(nodes);
    nodes.clear();
    for (const node of frame.nodes) {
      const before = known.get(node.name);
      const lastStatus = node.status ?? node.last_status;
      nodes.set(node.name, {
        ...node,
        reason: node.reason?.replace(/ \(os error \d+\)$/, ''),
        // The serving node forgets these three when it restarts.
        last_status: lastStatus ?? before?.last_status,
        findings: node.findings ?? before?.findings ?? [],
        reported_ms: node.reported_ms ?? before?.reported_ms,
        figures: append(before?.figures ?? [], node.figures, SECONDS_MAX),
        minute_figures: append(before?.minute_figures ?? [], node.minute_figures, MINUTES_MAX),
      });
    }
  }

  return {
    apply,
    // The node that serves the page.
    own: document.body.dataset.node,
    // By that node's clock.
    now: () => Date.now() + clockAheadMs,
    nodes: () => [...nodes.values()].sort((a, b) => a.name.localeCompare(b.name, 'en', { numeric: true })),
  };
})();
