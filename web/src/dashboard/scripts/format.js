// Formats numbers, durations and times. Times are in the browser's time zone.
const format = (() => {
  const count = (n) => Math.round(n).toLocaleString('en-US');
  const plural = (n, noun, nouns = `${noun}s`) => `${count(n)} ${n === 1 ? noun : nouns}`;
  const twoDigits = (n) => n.toLocaleString('en-US', { maximumSignificantDigits: 2 });
  const estimate = (n) => `≈ ${twoDigits(n)}`;
  const rate = (n) => (n === null ? '–' : n < 10 ? twoDigits(n) : count(n));
  const list = (names, word = 'and') => (names.length < 2 ? names.join('') : `${names.slice(0, -1).join(', ')} ${word} ${names.at(-1)}`);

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

  // The `bytes`, `keys` or `writes` of a part of the store. Only the writes are always counted in full.
  const bound = (measure, part) => (part.exact === false && measure !== 'writes' ? '≥ ' : '');
  const bareAmount = (measure, part) => bound(measure, part) + (measure === 'bytes' ? size : count)(part[measure]);
  const amount = (measure, part) => bound(measure, part) + (measure === 'bytes' ? size(part.bytes) : plural(part[measure], measure.slice(0, -1)));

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

  // Such as Europe/Paris, or +01:00 if the browser does not know it.
  function zoneName() {
    const name = Intl.DateTimeFormat().resolvedOptions().timeZone;
    return name && name !== 'Etc/Unknown' ? name : new Date().toTimeString().replace(/.*GMT(...)(..).*/, '$1:$2');
  }

  const dateTime = (ms) => `${date(ms)} ${time(ms)} ${zone(ms)}`;

  return { count, plural, estimate, rate, list, latency, span, size, bareAmount, amount, offsetMinutes, date, time, zoneName, dateTime };
})();
