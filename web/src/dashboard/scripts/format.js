// Formats numbers, durations and times. Times are in the browser's time zone.
const format = (() => {
  const count = (n) => Math.round(n).toLocaleString('en-US');
  const plural = (n, noun, nouns = `${noun}s`) => `${count(n)} ${n === 1 ? noun : nouns}`;
  const twoDigits = (n) => n.toLocaleString('en-US', { maximumSignificantDigits: 2 });
  const estimate = (n) => `≈ ${twoDigits(n)}`;
  const rate = (n) => (n === null ? '–' : n < 10 ? twoDigits(n) : count(n));
  const list = (names) => (names.length < 2 ? names.join('') : `${names.slice(0, -1).join(', ')} and ${names.at(-1)}`);

  function latency(ms) {
    if (ms === null) return '–';
    return ms >= 1000 ? `${estimate(ms / 1000)} s` : `${estimate(ms)} ms`;
  }

  function span(ms) {
    const s = Math.max(0, Math.floor(ms / 1000));
    if (s < 60) return `${s} s`;
    if (s < 3600) return `${Math.floor(s / 60)} min ${s % 60} s`;
    if (s < 86400) return `${Math.floor(s / 3600)} h ${Math.floor((s % 3600) / 60)} min`;
    return `${Math.floor(s / 86400)} d ${Math.floor((s % 86400) / 3600)} h`;
  }

  function size(n) {
    const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];
    let i = 0;
    for (; n >= 1024 && i < units.length - 1; i++) n /= 1024;
    return `${n >= 100 || i === 0 ? Math.round(n) : n.toFixed(1)} ${units[i]}`;
  }

  const offsetMinutes = (ms) => -new Date(ms).getTimezoneOffset();
  const localIso = (ms) => new Date(ms + offsetMinutes(ms) * 60000).toISOString();
  const date = (ms) => localIso(ms).slice(0, 10);
  const time = (ms) => localIso(ms).slice(11, 19);

  function zone(ms) {
    const offset = offsetMinutes(ms);
    if (offset === 0) return 'UTC';
    const [hours, minutes] = [Math.floor(Math.abs(offset) / 60), Math.abs(offset) % 60];
    return `UTC${offset < 0 ? '-' : '+'}${hours}${minutes ? `:${minutes}` : ''}`;
  }

  const dateTime = (ms) => `${date(ms)} ${time(ms)} ${zone(ms)}`;

  return { count, plural, estimate, rate, list, latency, span, size, date, time, zone, dateTime };
})();
