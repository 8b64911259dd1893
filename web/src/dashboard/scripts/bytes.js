// Keys and values are bytes. The page keeps them as strings with one character per byte, which compare as the store
// does. This converts them from and to what people read and type.
//
// Invariant: each conversion can be reversed without changing a byte.
const bytes = (() => {
  // Without ignoreBOM, the decoder drops a leading byte order mark.
  const decoder = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });

  const toArray = (raw) => Uint8Array.from(raw, (byte) => byte.charCodeAt(0));
  const fromText = (text) => Array.from(new TextEncoder().encode(text), (code) => String.fromCharCode(code)).join('');
  const byteToHex = (byte) => byte.charCodeAt(0).toString(16).padStart(2, '0');
  const hexToByte = (digits) => String.fromCharCode(parseInt(digits, 16));
  const toHex = (raw) => Array.from(raw, byteToHex).join(' ');
  const escapeAll = (raw) => Array.from(raw, (byte) => `\\x${byteToHex(byte)}`).join('');
  const percentEncode = (raw) => raw.replace(/[^\w.~-]/g, (byte) => `%${byteToHex(byte).toUpperCase()}`);
  const percentDecode = (text) => fromText(text).replace(/%([\da-f]{2})/gi, (_, digits) => hexToByte(digits));
  const toQuery = (values) => Object.entries(values).map(([name, value]) => `${name}=${percentEncode(String(value))}`).join('&');

  function decode(raw) {
    try {
      return decoder.decode(toArray(raw));
    } catch {
      return null;
    }
  }

  // Null for binary data: invalid UTF-8, or control characters other than tabs and line breaks.
  const toText = (raw) => (/[\x00-\x08\x0b\x0c\x0e-\x1f\x7f]/.test(raw) ? null : decode(raw));

  // Null unless the text consists of pairs of hexadecimal digits.
  function fromHex(text) {
    const words = text.split(/\s+/);
    return words.some((word) => word.length % 2 || /[^\da-f]/i.test(word)) ? null : words.join('').replace(/../g, hexToByte);
  }

  // Writes invisible characters and invalid UTF-8 as \xNN, so that they cannot disguise a key as another.
  function toName(raw) {
    const doubled = raw.replaceAll('\\', '\\\\');
    const text = decode(doubled) ?? doubled.replace(/[\x80-\xff]/g, escapeAll);
    return text.replace(/(?! )[\p{C}\p{Z}]|^ | $/gu, (character) => escapeAll(fromText(character)));
  }

  const fromName = (name) => fromText(name).replace(/\\\\|\\x([\da-fA-F]{2})/g, (_, digits) => (digits ? hexToByte(digits) : '\\'));

  return { toArray, fromText, toText, toHex, fromHex, toName, fromName, percentEncode, percentDecode, toQuery };
})();
