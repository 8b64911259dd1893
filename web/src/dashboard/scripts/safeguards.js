// What protects the data beyond the quorum: following, zones, the continuous backup and its settings. A panel is hidden unless it is in use.
const safeguards = (() => {
  const { count, plural, list } = format;

  const time = (seconds) => (seconds < 10 ? `${seconds.toFixed(1)} s` : format.span(seconds * 1000));
  const known = (value, show) => (value === null ? 'unknown' : show(value));
  const component = (status, name) => status.health.components.find((part) => part.name === name);

  // Each of these four describes a panel, or returns null.
  function following(status) {
    const { follow } = status;
    if (follow.phase === 'none') return null;
    const part = component(status, 'follow');
    const isWell = follow.phase === 'following' && !follow.problem && part?.state !== 'degraded';
    const says = {
      copying: 'Copying the source',
      following: isWell ? 'Following; writes are refused' : 'Not up to date',
      halted: 'Halted',
      stopped: 'Stopped; the keys are read-only',
    }[follow.phase];
    const ofAll = follow.source_keys === null ? '' : ` of ${count(follow.source_keys)}`;
    const facts = [
      ['Source', follow.source.join(', ')],
      follow.copied_keys !== null && ['Keys copied', count(follow.copied_keys) + ofAll],
      ['Lag in revisions', known(follow.lag_revisions, count)],
      ['Lag in time', known(follow.lag_seconds, time)],
    ];
    return { state: isWell ? 'healthy' : follow.phase === 'halted' ? 'failed' : 'degraded', says, facts, problem: follow.problem };
  }

  function zones({ zones: all }) {
    if (all.length === 0) return null;
    const fatal = all.filter((zone) => !zone.survives_loss).map((zone) => zone.name);
    const facts = all.map(({ name, voters, voters_left: left, voters_needed: needed }) => (
      [name, `${plural(voters, 'voter')}; without it ${left} up, ${needed} needed`]));
    if (fatal.length === 0) return { state: 'healthy', says: 'Survives the loss of any zone', facts };
    return { state: 'degraded', says: `Does not survive the loss of ${list(fatal, 'or')}`, facts };
  }

  function backup(status) {
    if (!status.backup) return null;
    const { age_seconds: age, revision, problem } = status.backup;
    const isWell = revision !== null && !problem && component(status, 'backup')?.state !== 'degraded';
    const says = isWell ? 'Up to date' : revision === null ? 'Nothing is known to be restorable' : 'Not up to date';
    const facts = [['Newest restorable moment', known(revision, () => (age === 0 ? 'now' : `${time(age)} ago`))], ['Its revision', known(revision, count)]];
    return { state: isWell ? 'healthy' : 'degraded', says, facts, problem };
  }

  // The status omits those that have their default.
  function settings({ settings: all = [] }) {
    if (all.length === 0) return null;
    const facts = all.map(({ name, value }) => [name, value]);
    const differences = all.flatMap(({ name, differing_flags: flags }) => (
      flags.map(({ node, value }) => `${node} was started with ${name} = ${value}.`)));
    if (differences.length === 0) return { state: 'healthy', says: 'The same on all nodes', facts };
    return { state: 'degraded', says: 'A flag has no effect', facts, problem: differences.join(' ') };
  }

  function showPanel(panel, content) {
    panel.hidden = !content;
    if (!content) return;
    const [, says, problem, facts] = panel.children;
    setAttribute(panel, 'data-state', content.state);
    setText(says, `${diagnosis.GLYPHS[content.state]} ${content.says}`);
    setText(problem, content.problem ?? '');
    showFacts(facts, content.facts.filter(Boolean));
  }

  // `status` is that of the leader, if there is one.
  function show({ status }) {
    for (const [id, describe] of Object.entries({ following, zones, backup, settings })) showPanel($(id), describe(status));
    $('safeguards').hidden = [...$('safeguards').children].every((panel) => panel.hidden);
  }

  return { show };
})();
