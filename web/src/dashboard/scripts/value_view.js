// Shows a value as formatted JSON, as text, or as a hex dump.
const valueView = (() => {
  const HEX_BYTES_MAX = 65536;
  const JSON_TOKENS_MAX = 20000;
  const INDENT_LEVELS_MAX = 16;
  // In pixels. Below this width, a hex dump has 8 bytes per line instead of 16.
  const WIDE_MIN = 640;
  const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:]+/g;

  function isJson(text) {
    try {
      JSON.parse(text);
      return /^\s*[{[]/.test(text);
    } catch {
      return false;
    }
  }

  // The formats that fit a value, best first.
  function formatsOf(value) {
    const text = bytes.toText(value);
    if (text === null) return ['Hex'];
    return isJson(text) ? ['JSON', 'Text', 'Hex'] : ['Text', 'Hex'];
  }

  // Changes only white space. Parsing and printing would round large numbers and drop repeated names.
  function json(text) {
    const tokens = text.match(JSON_TOKEN);
    const lineBreak = (level) => `\n${'  '.repeat(Math.min(level, INDENT_LEVELS_MAX))}`;
    let depth = 0;
    const parts = tokens.slice(0, JSON_TOKENS_MAX).map((token, i) => {
      if (token === '{' || token === '[') return token + lineBreak(++depth);
      if (token === '}' || token === ']') return lineBreak(--depth) + token;
      if (token === ',') return token + lineBreak(depth);
      if (token === ':') return ': ';
      const kind = tokens[i + 1] === ':' ? 'name' : token.startsWith('"') ? 'string' : 'literal';
      return make('span', { class: `json-${kind}` }, ...marked(token));
    });
    return tokens.length > JSON_TOKENS_MAX ? [...parts, '\n… The value continues. The format Text shows all of it.'] : parts;
  }

  function hexDump(value, perLine) {
    const lines = [];
    for (let at = 0; at < Math.min(value.length, HEX_BYTES_MAX); at += perLine) {
      const part = value.slice(at, at + perLine);
      lines.push(`${at.toString(16).padStart(4, '0')}  ${bytes.toHex(part).padEnd(perLine * 3)} ${part.replace(/[^ -~]/g, '.')}`);
    }
    if (value.length > HEX_BYTES_MAX) lines.push(`… ${format.plural(value.length - HEX_BYTES_MAX, 'more byte')}. Use curl to read them.`);
    return lines.join('\n');
  }

  function show(element, value, shownAs = formatsOf(value)[0]) {
    setAttribute(element, 'data-format', shownAs);
    if (shownAs === 'JSON') element.replaceChildren(...json(bytes.toText(value)));
    else if (shownAs === 'Text') element.replaceChildren(...marked(bytes.toText(value)));
    else element.textContent = hexDump(value, element.clientWidth < WIDE_MIN ? 8 : 16);
  }

  return { isJson, formatsOf, show };
})();
