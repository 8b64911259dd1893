// Draws request rates and latencies for the chosen time range, and the values at the time that the user points at.
const charts = (() => {
  const EDGE = { left: 46, right: 4, top: 8, bottom: 20 };
  // The curves of each chart, and what its legend calls them.
  const SERIES = { rate: { requests: 'all', writes: 'writes', errors: 'errors' }, time: { p99_ms: 'p99', p50_ms: 'median' } };
  // In pixels. A label nearer to the end of the axis would be cut off.
  const HALF_LABEL_WIDTH = 26;

  let steps = [];
  // The index of the step that is pointed at, or null.
  let pointed = null;

  const plotWidth = (svg) => svg.clientWidth - EDGE.left - EDGE.right;
  const valuesOf = (id) => Object.entries(SERIES[id])
    .map(([name, label]) => [name, `${label} ${(id === 'rate' ? format.rate : format.latency)(steps[pointed][name])}`]);

  function linear(max) {
    const power = 10 ** Math.floor(Math.log10(Math.max(max, 1)));
    const top = [1, 2, 3, 4, 6, 8, 10].map((factor) => factor * power).find((round) => round >= max);
    const label = (value) => value.toLocaleString('en-US', { notation: 'compact' });
    return { at: (value) => value / top, ticks: [0, top / 2, top].map((value) => [value, label(value)]) };
  }

  function logarithmic(max) {
    const ticks = [0.1, 1, 10, 100, 1000, 10000, 100000].filter((tick) => tick <= 10 || tick / 10 < max);
    const [low, top] = [ticks[0], ticks.at(-1)];
    const at = (value) => Math.log(Math.max(value, low) / low) / Math.log(top / low);
    return { at, ticks: ticks.map((value) => [value, value >= 1000 ? `${value / 1000} s` : `${value} ms`]) };
  }

  // One line for each run of measured steps: gaps stay gaps.
  function curve(name, x, y) {
    const runs = [[]];
    for (const step of steps) {
      if (step[name] === null || (name === 'errors' && step.errors === 0)) runs.push([]);
      else runs.at(-1).push([x(step.time_ms).toFixed(1), y(step[name]).toFixed(1)]);
    }
    return runs.filter((run) => run.length).flatMap((run) => {
      // With "h0", a single point is drawn as a dot.
      const d = `M${run.join('L')}h0`;
      const area = name === 'writes' ? [draw('path', { class: 'area', d: `${d}V${y(0)}H${run[0][0]}Z` })] : [];
      return [...area, draw('path', { class: `curve ${name}`, d })];
    });
  }

  function plot(svg, scale, marks) {
    const { clientWidth: width, clientHeight: height } = svg;
    const [from, to] = [steps[0].time_ms, steps.at(-1).time_ms];
    const x = (ms) => EDGE.left + ((ms - from) / (to - from)) * plotWidth(svg);
    const y = (value) => height - EDGE.bottom - scale.at(value) * (height - EDGE.top - EDGE.bottom);
    const grid = scale.ticks.flatMap(([value, label]) => [
      draw('line', { class: 'grid', x1: x(from), x2: x(to), y1: y(value), y2: y(value) }),
      draw('text', { x: EDGE.left - 6, y: y(value) + 4, 'text-anchor': 'end' }, label),
    ]);
    const times = timeAxis.ticks(from, to, plotWidth(svg)).flatMap(([ms, label]) => [
      draw('line', { class: 'grid', x1: x(ms), x2: x(ms), y1: EDGE.top, y2: y(0) + 4 }),
      ...(x(ms) + HALF_LABEL_WIDTH <= width ? [draw('text', { class: 'axis', x: x(ms), y: height - 3, 'text-anchor': 'middle' }, label)] : []),
    ]);
    const failures = marks.filter((ms) => ms >= from && ms <= to)
      .map((ms) => draw('line', { class: 'mark', x1: x(ms), x2: x(ms), y1: EDGE.top, y2: y(0) }));
    setAttribute(svg, 'viewBox', `0 0 ${width} ${height}`);
    svg.replaceChildren(...grid, ...times, ...failures, ...Object.keys(SERIES[svg.id]).flatMap((name) => curve(name, x, y)));
  }

  // In both charts, so that rates and latencies can be compared.
  function showPointed() {
    for (const id of Object.keys(SERIES)) {
      const cursor = $(id).nextElementSibling;
      cursor.hidden = pointed === null;
      if (cursor.hidden) continue;
      const fraction = pointed / (steps.length - 1);
      cursor.style.left = `${EDGE.left + fraction * plotWidth($(id))}px`;
      cursor.classList.toggle('is-late', fraction > 0.5);
      const rows = valuesOf(id).map(([name, text]) => make('span', { class: name }, text));
      cursor.firstElementChild.replaceChildren(make('b', {}, format.time(steps[pointed].time_ms)), ...rows);
    }
  }

  function pointAt(index) {
    pointed = index === null || steps.length === 0 ? null : Math.min(Math.max(index, 0), steps.length - 1);
    showPointed();
  }

  function onPointer({ currentTarget: svg, clientX }) {
    pointAt(Math.round(((clientX - svg.getBoundingClientRect().left - EDGE.left) / plotWidth(svg)) * (steps.length - 1)));
  }

  function onKey(event) {
    const from = pointed ?? steps.length;
    const index = { ArrowLeft: from - 1, ArrowRight: from + 1, Home: 0, End: steps.length, Escape: null }[event.key];
    if (index === undefined || event.altKey || event.metaKey) return;
    event.preventDefault();
    pointAt(index);
    if (pointed !== null) announce([format.time(steps[pointed].time_ms), ...valuesOf(event.target.id).map(([, text]) => text)].join(', '));
  }

  // `marks` are the times of failures.
  function show(marks) {
    steps = traffic.steps($('range').value);
    const [requests, p99] = ['requests', 'p99_ms'].map((name) => Math.max(...steps.map((step) => step[name] ?? 0)));
    plot($('rate'), linear(requests), marks);
    plot($('time'), logarithmic(p99), marks);
    pointAt(pointed);
    setText($('charts-start'), format.dateTime(steps[0].time_ms));
    setAttribute($('rate'), 'aria-label', `Requests per second. Maximum: ${format.rate(requests)}.`);
    setAttribute($('time'), 'aria-label', `Latency. Maximum of p99: ${format.latency(p99)}.`);
  }

  for (const svg of Object.keys(SERIES).map($)) {
    for (const type of ['pointerdown', 'pointermove']) svg.addEventListener(type, onPointer);
    // A finger hides the values while it is down.
    svg.addEventListener('pointerleave', ({ pointerType }) => pointerType === 'touch' || pointAt(null));
    svg.addEventListener('keydown', onKey);
    svg.addEventListener('blur', () => pointAt(null));
  }

  return { show };
})();
