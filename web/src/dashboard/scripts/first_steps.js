// First commands for an empty store. They stay after the first write, so that the user can try the others.
const firstSteps = (() => {
  let isWanted = false;
  let isDismissed = false;

  function show({ verdict, status }, keys) {
    const isStandby = Boolean(status.follow) && status.follow.phase !== 'none';
    // A node that has just joined is empty too, but behind the leader.
    if (verdict.state === 'healthy' && keys?.count === 0 && keys.revision === status.store.revision && !isWanted) {
      isWanted = true;
      const steps = [
        ['Store a key', command.forPath('/v1/kv/hello', '-X', 'PUT', '-d', 'world')],
        ['Read it', command.forPath('/v1/kv/hello')],
        ['List all keys', command.forPath('/v1/kv')],
      ];
      $('steps').append(...steps.map(([title, text]) => make('li', {}, make('h3', {}, title), command.block(text))));
    }
    // Problems need the space.
    $('first-steps').hidden = !isWanted || isDismissed || isStandby || verdict.state !== 'healthy';
  }

  $('dismiss-steps').addEventListener('click', () => {
    isDismissed = true;
    $('first-steps').hidden = true;
    $('main').focus();
  });

  return { show };
})();
