// The panel "Callers": who keeps the cluster busy, and who was delayed or refused. It adds up the reports of all nodes.
const callers = (() => {
  const COLUMNS = {
    cost_per_s: format.size, requests_per_s: format.rate, delayed_per_s: format.rate, refused_per_s: format.rate, connections: format.count,
  };

  function addUp(nodes) {
    const sums = new Map();
    for (const load of nodes.flatMap((node) => node.resources?.callers ?? [])) {
      const sum = sums.get(load.name) ?? { name: load.name };
      for (const column of Object.keys(COLUMNS)) sum[column] = (sum[column] ?? 0) + load[column];
      sums.set(load.name, sum);
    }
    return [...sums.values()].sort((a, b) => b.cost_per_s - a.cost_per_s);
  }

  const createCells = () => [...$('callers').querySelectorAll('thead th + th')].map((head) => make('td', { 'data-label': head.textContent }));
  const createRow = ({ name }) => make('tr', {}, make('th', { scope: 'row' }, name), ...createCells());
  const updateRow = (row, sum) => Object.entries(COLUMNS).forEach(([column, show], i) => setText(row.cells[i + 1], show(sum[column])));

  function show(nodes) {
    const sums = addUp(nodes);
    $('callers').hidden = sums.length === 0;
    sync($('caller-rows'), sums, ({ name }) => name, createRow, updateRow);
  }

  return { show };
})();
