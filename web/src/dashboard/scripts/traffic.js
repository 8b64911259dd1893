// Combines the traffic samples of all nodes into steps of time. Rates are added. Quantiles cannot be, so a step has
// the highest of its samples.
const traffic = (() => {
  const MINUTE_MS = 60000;
  // By then, all nodes have taken and delivered the samples of a step.
  const DELIVERY_MS = 3000;
  const SECONDS = { source: 'figures', sampleMs: 1000 };
  const MINUTES = { source: 'minute_figures', sampleMs: MINUTE_MS };
  const RANGES = {
    '1m': { ...SECONDS, stepMs: 2000, length: 30 },
    '5m': { ...SECONDS, stepMs: 2000, length: 150 },
    '1h': { ...MINUTES, stepMs: MINUTE_MS, length: 60 },
    '6h': { ...MINUTES, stepMs: 2 * MINUTE_MS, length: 180 },
    '24h': { ...MINUTES, stepMs: 8 * MINUTE_MS, length: 180 },
  };

  function addSamples(step, samples, sampleMs) {
    const seconds = (samples.length * sampleMs) / 1000;
    for (const sample of samples) {
      for (const name of ['requests', 'writes', 'errors']) step[name] = (step[name] ?? 0) + sample[name] / seconds;
      for (const name of ['p50_ms', 'p99_ms']) {
        if (sample[name] !== null) step[name] = Math.max(step[name] ?? 0, sample[name]);
      }
    }
  }

  // Oldest first, with rates per second. What was not measured is null.
  function steps(range) {
    const { source, sampleMs, stepMs, length } = RANGES[range];
    const alignMs = Math.min(stepMs, MINUTE_MS);
    const startMs = Math.floor((clusterState.now() - DELIVERY_MS) / alignMs) * alignMs - length * stepMs;
    const all = Array.from({ length }, (_, i) => (
      { time_ms: startMs + (i + 1) * stepMs, requests: null, writes: null, errors: null, p50_ms: null, p99_ms: null }));
    for (const node of clusterState.nodes()) {
      const groups = all.map(() => []);
      for (const sample of node[source]) groups[Math.floor((sample.time_ms - sampleMs / 2 - startMs) / stepMs)]?.push(sample);
      groups.forEach((samples, i) => addSamples(all[i], samples, sampleMs));
    }
    return all;
  }

  return { steps, latest: () => steps('1m').at(-1) };
})();
