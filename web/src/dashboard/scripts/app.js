// Starts the dashboard, chooses the view, and passes each frame from /v1/cluster to the parts of the page.
(() => {
  const VIEWS = ['cluster', 'keys', 'usage', 'leases', 'users', 'runbook'];

  // The views that the token allows.
  let allowed = [];
  let view = null;

  function showView() {
    const wanted = address.current();
    view = [wanted.view || VIEWS[0], view, ...allowed].find((name) => allowed.includes(name)) ?? null;
    const values = view === wanted.view ? wanted.values : {};
    setAttribute(document.body, 'data-view', view);
    for (const name of VIEWS) {
      $(`${name}-view`).hidden = name !== view;
      $(`${name}-tab`).hidden = !allowed.includes(name);
      setAttribute($(`${name}-tab`), 'aria-current', name === view && 'page');
    }
    if (view === 'keys') keyBrowser.follow(values);
    else keyBrowser.leave();
    if (view === 'usage') usage.show({ ...values, prefix: values.prefix ?? (rights.mayRead('') ? '' : rights.prefixesWithin('')[0]) });
    else usage.clear();
    if (view === 'leases') leases.load();
    else leases.stop();
    if (view === 'users') users.load();
    else users.stop();
  }

  function onAccess(status) {
    const before = allowed.join();
    if (status === 401) {
      allowed = [];
      access.ask();
      keyChanges.clear();
      summary.showVerdict({ state: 'waiting', title: 'Sign in', advice: 'This cluster requires an access token, or a user and a password.' });
    } else if (status === 403) {
      allowed = ['keys', 'usage'];
      access.accept();
      const lack = `This ${access.isUser() ? 'user' : 'token'} lacks the grant monitor`;
      summary.showVerdict({ state: 'waiting', isMinor: true, title: 'Keys only', advice: `${lack}, which the cluster view needs.` });
    } else {
      allowed = VIEWS.filter((name) => name !== 'users' || access.isSignedIn());
      access.accept();
      tokens.show();
    }
    $('link').hidden = status !== 200;
    // A reconnection leaves the view as it is.
    if (allowed.join() !== before) showView();
  }

  const showCharts = () => view === 'cluster' && charts.show(events.failureTimes());

  function onFrame(frame) {
    clusterState.apply(frame);
    const cluster = diagnosis.of(clusterState.nodes());
    events.add(cluster.nodes);
    summary.show(cluster, frame.keys, traffic.latest());
    firstSteps.show(cluster, frame.keys);
    for (const part of [nodeCards, safeguards, diagram, faults, runbook]) part.show(cluster);
    callers.show(frame.nodes);
    slowRequests.show(frame.nodes);
    events.show();
    showCharts();
  }

  addEventListener('hashchange', showView);
  // The address stays the link to what is shown.
  $('skip').addEventListener('click', (event) => {
    event.preventDefault();
    $('main').focus();
  });
  $('range').addEventListener('change', showCharts);
  new ResizeObserver(showCharts).observe($('rate').parentElement);
  access.start(() => connection.open({ onAccess, onFrame }));
})();
