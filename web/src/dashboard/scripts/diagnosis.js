// Decides from the nodes' reports who leads, which nodes have a problem, and what to tell the operator. Changes nothing.
//
// A node is up if Raft reaches it. Its HTTP port decides only whether the page has a report of it.
const diagnosis = (() => {
  const GLYPHS = { healthy: '✓', degraded: '!', failed: '✕', down: '✕', waiting: '○' };
  // The trouble of these components is usually not that of the node which reports it.
  const SHARED_PROBLEMS = { follow: 'The standby is not up to date', backup: 'The continuous backup has a problem' };
  const { list, plural } = format;

  const votersOf = (status) => status.cluster.members.filter((member) => member.role === 'voter');
  const memberOf = (status, name) => status?.cluster.members.findLast((member) => member.name === name);
  const majority = (voters) => Math.floor(voters.length / 2) + 1;
  const hearsQuorum = (status) => votersOf(status).filter((voter) => voter.reachable).length >= majority(votersOf(status));
  const names = (nodes) => nodes.map((node) => node.name);
  const subject = (nodes) => `${list(names(nodes))} ${nodes.length === 1 ? 'is' : 'are'}`;
  const rejoin = (nodes) => `Start ${list(names(nodes))} with an empty data directory and -join.`;

  // Returns the status that says who leads and who is up: the leader's own, or else that of a follower which hears it.
  // A leader without a quorum does not count.
  function statusWithLeader(statuses) {
    for (const status of statuses) {
      const { leader } = status.cluster;
      const own = statuses.find(({ node }) => node.name === leader);
      if (own?.node.state === 'leader' && hearsQuorum(own)) return own;
      if (!own && memberOf(status, leader)?.reachable && hearsQuorum(status)) return status;
    }
    return null;
  }

  // The component "cluster" of a node also complains about other nodes (actors/src/health_monitor/checks/cluster.rs).
  // Those problems are shown at the node that has them, or in the headline, so that survivors stay green.
  function ownPart(part, findings, { leader, notUp }) {
    if (part.name !== 'cluster' || part.state !== 'degraded' || findings.length === 0) return part;
    const own = findings.filter(({ kind, peers }) => {
      if (kind === 'unreachable') return !peers.every((peer) => notUp.includes(peer));
      if (kind === 'no_leader') return leader !== null;
      return kind !== 'lagging';
    });
    return { ...part, state: own.length ? 'degraded' : 'healthy', reason: own.map(({ text }) => text).join('; ') };
  }

  function nodeView(report, context) {
    const { name, status } = report;
    const isLeader = name === context.leader;
    const parts = report.last_status?.health.components.map((part) => ownPart(part, report.findings, context)) ?? [];
    const member = memberOf(context.status, name);
    const isUp = !context.notUp.includes(name);
    const view = { name, report, status, member, parts, isLeader, isUp };
    if (!status && !isUp) return { ...view, role: 'down', health: 'down', isForeign: report.foreign };
    if (!status) {
      const role = isLeader ? 'leader' : member.role === 'voter' ? 'follower' : member.role;
      return { ...view, role, health: 'degraded', problem: 'HTTP port unreachable', isPortUnreachable: true, lag: member.lag_entries ?? null };
    }
    const unhealthy = parts.filter((part) => part.state !== 'healthy');
    const isSecond = unhealthy.some((part) => part.name === 'identity' && part.state === 'failed');
    const isBehind = context.lagging.includes(name);
    const problem = (isSecond && 'Has bootstrapped a second cluster')
      || (!isUp && 'Cut off from the leader')
      || (unhealthy.length > 0 && `Unhealthy: ${list(names(unhealthy))}`)
      || (isBehind && 'Far behind the leader');
    return {
      ...view,
      problem,
      isSecond,
      hasOwnProblem: !isUp || isBehind || unhealthy.some((part) => !(part.name in SHARED_PROBLEMS)),
      role: status.node.state === 'leader' && !isLeader ? 'old leader' : status.node.state,
      health: unhealthy.some((part) => part.state === 'failed') ? 'failed' : problem ? 'degraded' : 'healthy',
      lag: memberOf(context.leaderStatus, name)?.lag_entries ?? null,
    };
  }

  function verdictWithoutLeader({ nodes, voters, missing, spare }) {
    if (voters.length === 0) {
      return { state: 'waiting', title: 'Waiting to join a cluster', advice: "The node's log says what it is waiting for." };
    }
    const foreign = nodes.filter((node) => node.isForeign);
    const effect = `Writes fail; stale reads still work.${foreign.length ? ` ${subject(foreign)} in another cluster.` : ''}`;
    if (spare >= 0) {
      const advice = `If no leader is elected within seconds, check the network between the Raft ports. ${effect}`;
      return { state: 'failed', title: 'The cluster has no leader', advice };
    }
    const which = -spare === missing.length ? list(names(missing)) : `at least ${-spare} of ${list(names(missing))}`;
    const advice = `Voters up: ${voters.length - missing.length} of ${voters.length}, needed: ${majority(voters)}. ${effect}`;
    return { state: 'failed', title: `Quorum lost: start ${which}`, advice };
  }

  function verdictWithLeader({ nodes, spare }) {
    const down = nodes.filter((node) => node.health === 'down');
    const unhealthy = nodes.filter((node) => node.hasOwnProblem);
    const margin = spare > 0 ? `The quorum survives the loss of ${plural(spare, 'node')}.` : 'Writes stop if a voter fails.';
    const second = nodes.find((node) => node.isSecond);
    if (second) {
      const advice = `Another cluster calls it as its member. ${rejoin([second])} Its card says how to keep this cluster instead.`;
      return { state: 'failed', title: `${second.name} has bootstrapped a second cluster`, advice, hasQuorum: true };
    }
    const foreign = down.filter((node) => node.isForeign);
    const states = [
      [foreign, 'in another cluster'],
      [down.filter((node) => !node.isForeign), 'down'],
      [nodes.filter((node) => node.isPortUnreachable), 'unreachable over HTTP'],
      [unhealthy, 'unhealthy'],
    ];
    const problems = states.filter(([some]) => some.length).map(([some, state]) => `${subject(some)} ${state}`);
    const parts = nodes.filter((node) => node.status).flatMap((node) => node.parts);
    const isPromoted = nodes.some((node) => node.status?.follow.phase === 'none' && node.status.follow.problem);
    const titles = isPromoted ? { ...SHARED_PROBLEMS, follow: 'The former source is still written to' } : SHARED_PROBLEMS;
    for (const [name, title] of Object.entries(titles)) {
      if (parts.some((part) => part.name === name && part.state !== 'healthy')) problems.push(problems.length ? title.toLowerCase() : title);
    }
    if (problems.length) {
      const up = nodes.filter((node) => node.isUp);
      const advice = `${up.length} of ${nodes.length} nodes are up. ${spare > 0 ? `${spare} more can fail.` : margin}`;
      return { state: 'degraded', title: problems.join('; '), advice: foreign.length ? `${rejoin(foreign)} ${advice}` : advice };
    }
    if (nodes.length > 1) return { state: 'healthy', title: `All ${nodes.length} nodes are healthy`, advice: margin };
    return { state: 'healthy', title: 'The node is healthy', advice: 'Run three nodes to survive the loss of one.' };
  }

  function of(reports) {
    const statuses = reports.map((report) => report.status).filter(Boolean)
      .sort((a, b) => b.cluster.term - a.cluster.term || b.raft.last_log - a.raft.last_log);
    const confirmed = statusWithLeader(statuses);
    const leader = confirmed?.cluster.leader ?? null;
    const leaderStatus = statuses.find((status) => status.node.name === leader);
    const status = confirmed ?? statuses[0];
    // Without a leader, no node speaks for the others. A node that responds then counts as up, because starting it would not help.
    const isUp = (report) => {
      const member = memberOf(status, report.name);
      return member?.reachable || (Boolean(report.status) && (!leader || !member));
    };
    const notUp = names(reports.filter((report) => !isUp(report)));
    const voters = votersOf(status);
    const missing = notUp.flatMap((name) => voters.filter((voter) => voter.name === name && !voter.reachable));
    // Voters that may still fail; negative if the quorum is lost.
    const spare = voters.length - missing.length - majority(voters);
    const leaderFindings = reports.find((report) => report.status && report.name === leader)?.findings;
    const lagging = leaderFindings?.find(({ kind }) => kind === 'lagging')?.peers ?? [];
    const nodes = reports.map((report) => nodeView(report, { leader, leaderStatus, status, notUp, lagging }));
    const cluster = { nodes, leader, status, voters, missing, spare };
    return { ...cluster, verdict: leader ? verdictWithLeader(cluster) : verdictWithoutLeader(cluster) };
  }

  return { GLYPHS, of };
})();
