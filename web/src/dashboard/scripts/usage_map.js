// The picture of the view "Usage". The area of a tile shows the chosen measure, its color the share of recent writes.
const usageMap = (() => {
  // Smaller parts would be too small to point at, and share one tile.
  const SHARE_MIN = 0.005;
  // The shares of all writes above which a tile has the next color. The legend names them.
  const HEAT_STEPS = [0, 0.05, 0.25];
  const AMOUNTS = ['bytes', 'keys', 'writes'];

  let shown = [];

  function createTile(part, measure, total) {
    const heat = HEAT_STEPS.filter((step) => part.writes > step * total.writes).length;
    const amounts = [measure, ...AMOUNTS.filter((name) => name !== measure)].map((name) => format.amount(name, part));
    const label = `${part.name}: ${amounts.join(', ')}`;
    const attributes = { class: 'tile', 'data-heat': heat, title: label, 'aria-label': label };
    const lines = [make('b', {}, part.name), ...amounts.map((text) => make('span', {}, text))];
    return part.link ? make('a', { ...attributes, href: part.link }, ...lines) : make('div', { ...attributes, role: 'img' }, ...lines);
  }

  function arrange() {
    const { clientWidth: width, clientHeight: height } = $('usage-map');
    if (width === 0) return;
    treemap.layout(shown.map(({ weight }) => weight), width, height).forEach((tile, i) => {
      const place = { left: tile.x, top: tile.y, width: tile.width, height: tile.height };
      for (const [name, pixels] of Object.entries(place)) shown[i].element.style[name] = `${pixels}px`;
    });
  }

  // `parts` have a name, a link and their amounts, largest first.
  function show(parts, measure, total) {
    const large = parts.filter((part) => part[measure] > 0 && part[measure] >= SHARE_MIN * total[measure]);
    const rest = { name: 'All others' };
    for (const name of AMOUNTS) rest[name] = Math.max(0, large.reduce((left, part) => left - part[name], total[name]));
    shown = [...large, ...(rest[measure] > 0 ? [rest] : [])]
      .map((part) => ({ weight: part[measure], element: createTile(part, measure, total) }));
    $('usage-map').replaceChildren(...shown.map(({ element }) => element));
    $('usage-picture').hidden = shown.length === 0;
    arrange();
  }

  new ResizeObserver(arrange).observe($('usage-map'));

  return { show };
})();
