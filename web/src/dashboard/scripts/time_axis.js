// Chooses round times of the browser's time zone as the ticks of an axis.
const timeAxis = (() => {
  const MINUTE_MS = 60000;
  const HOUR_MS = 60 * MINUTE_MS;
  const INTERVALS_MS = [10000, 15000, 30000, ...[1, 2, 5, 10, 15, 30].map((n) => n * MINUTE_MS), ...[1, 2, 3, 6, 12].map((n) => n * HOUR_MS)];
  // Room for a label such as 14:05:30, in pixels.
  const LABEL_WIDTH = 68;

  // Pairs of a Unix time and its label. Midnight is labeled with the new day.
  function ticks(fromMs, toMs, width) {
    const intervalMs = INTERVALS_MS.find((ms) => (ms / (toMs - fromMs)) * width >= LABEL_WIDTH) ?? INTERVALS_MS.at(-1);
    const offsetMs = format.offsetMinutes(toMs) * MINUTE_MS;
    const all = [];
    for (let ms = Math.ceil((fromMs + offsetMs) / intervalMs) * intervalMs - offsetMs; ms <= toMs; ms += intervalMs) {
      const time = format.time(ms);
      const day = new Date(ms).toLocaleDateString('en-US', { month: 'short', day: 'numeric' });
      all.push([ms, time === '00:00:00' ? day : time.slice(0, intervalMs < MINUTE_MS ? 8 : 5)]);
    }
    return all;
  }

  return { ticks };
})();
