// The panel "Slow requests": the latest ones of all nodes, and where their time went.
const slowRequests = (() => {
  const SHOWN_MAX = 20;

  function createRow({ node, time_ms: timeMs, caller, operation, keys, took_ms: tookMs, stages }) {
    const cells = [format.dateTime(timeMs), node, caller, `${tookMs} ms`, stages.map(({ stage, ms }) => `${stage} ${ms}`).join(', ')];
    const heads = [...$('slow-requests').querySelectorAll('thead th + th')];
    return make('tr', {}, make('th', { scope: 'row' }, `${operation} ${keys}`), ...cells.map((text, i) => make('td', { 'data-label': heads[i].textContent }, text)));
  }

  function show(nodes) {
    // Requests may be equal in all fields, so each gets the number of those before it.
    const seen = new Map();
    const latest = nodes.flatMap((node) => node.resources?.slow_requests ?? []).map((request) => {
      const text = JSON.stringify(request);
      seen.set(text, (seen.get(text) ?? 0) + 1);
      return { ...request, id: `${seen.get(text)} ${text}` };
    });
    latest.sort((a, b) => b.time_ms - a.time_ms);
    $('slow-requests').hidden = latest.length === 0;
    sync($('slow-request-rows'), latest.slice(0, SHOWN_MAX), ({ id }) => id, createRow, () => {});
  }

  return { show };
})();
