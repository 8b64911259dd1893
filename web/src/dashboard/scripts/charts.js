// Draws request rates and latencies for the chosen time range.
const charts = (() => {
  const EDGE = { left: 46, right: 4, top: 8, bottom: 20 };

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
  function curve(steps, name, x, y) {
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

  function plot(svg, steps, names, scale, marks) {
    const { clientWidth: width, clientHeight: height } = svg;
    const [from, to] = [steps[0].time_ms, steps.at(-1).time_ms];
    const x = (ms) => EDGE.left + ((ms - from) / (to - from)) * (width - EDGE.left - EDGE.right);
    const y = (value) => height - EDGE.bottom - scale.at(value) * (height - EDGE.top - EDGE.bottom);
    const grid = scale.ticks.flatMap(([value, label]) => [
      draw('line', { class: 'grid', x1: x(from), x2: x(to), y1: y(value), y2: y(value) }),
      draw('text', { x: EDGE.left - 6, y: y(value) + 4, 'text-anchor': 'end' }, label),
    ]);
    const times = [[from, 'start', `${format.date(from)} ${format.time(from)}`], [to, 'end', `${format.time(to)} ${format.zone(to)}`]]
      .map(([ms, anchor, label]) => draw('text', { class: 'axis', x: x(ms), y: height - 3, 'text-anchor': anchor }, label));
    const failures = marks.filter((ms) => ms >= from && ms <= to)
      .map((ms) => draw('line', { class: 'mark', x1: x(ms), x2: x(ms), y1: EDGE.top, y2: y(0) }));
    setAttribute(svg, 'viewBox', `0 0 ${width} ${height}`);
    svg.replaceChildren(...grid, ...times, ...failures, ...names.flatMap((name) => curve(steps, name, x, y)));
  }

  // `marks` are the times of failures.
  function show(marks) {
    const steps = traffic.steps($('range').value);
    const [requests, p99] = ['requests', 'p99_ms'].map((name) => Math.max(...steps.map((step) => step[name] ?? 0)));
    plot($('rate'), steps, ['requests', 'writes', 'errors'], linear(requests), marks);
    plot($('time'), steps, ['p99_ms', 'p50_ms'], logarithmic(p99), marks);
    setAttribute($('rate'), 'aria-label', `Requests per second. Maximum: ${format.rate(requests)}.`);
    setAttribute($('time'), 'aria-label', `Latency. Maximum of p99: ${format.latency(p99)}.`);
  }

  return { show };
})();
