// Completes the reports of release 0.6.0, which has only sentences where later releases also send fields. Its wording is final.
const oldReports = (() => {
  function finding(text) {
    const [what, names] = text.split(': ');
    if (what === 'unreachable') return { kind: 'unreachable', peers: names.split(', '), text };
    if (what.endsWith('log entries behind')) return { kind: 'lagging', peers: names.split(', '), text };
    return { kind: /no leader|quorum/.test(what) ? 'no_leader' : 'local', text };
  }

  const findings = (reason) => reason?.split('; ').map(finding) ?? [];

  function subject({ component, what, detail }) {
    if (what === 'leader_changed') return { term: Number(detail.split(' ').at(-1)) };
    if (what === 'peer_back') return { peer: detail.split(' ')[0] };
    return component === 'cluster' && what === 'degraded' ? { findings: findings(detail) } : {};
  }

  return {
    findingsOf: (status) => findings(status.health.components.find((part) => part.name === 'cluster')?.reason),
    completeEvent: (event) => (['term', 'peer', 'findings'].some((field) => field in event) ? event : { ...event, ...subject(event) }),
  };
})();
