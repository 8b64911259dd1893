// Sends requests with fetch, in Node or in a browser. The other drivers have the same protocol.
//
// A request is a line with six fields in Base64, separated by commas: method, URL, the name at its end, body, query and headers.
// The last two are names and values, separated by zero bytes. The reply is "STATUS,ETAG,BODY", with the body in Base64.
// The reply to a watch is each line of the stream in Base64, and then "end".

const fromBase64 = (field) => Uint8Array.from(atob(field), (letter) => letter.charCodeAt(0));
const toBase64 = (bytes) => btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(''));
const text = (bytes) => new TextDecoder().decode(bytes);
const pairs = (bytes) => Array.from(text(bytes).matchAll(/([^\0]+)\0([^\0]*)\0?/g), (found) => found.slice(1));

async function exchange(line) {
  const [method, base, name, body, query, headers] = line.split(',').map(fromBase64);
  const url = `${text(base)}${encodeURIComponent(text(name))}?${new URLSearchParams(pairs(query))}`;
  const sent = fetch(url, { method: text(method), headers: pairs(headers), body: body.length ? body : undefined });
  if (text(base).endsWith('/v1/watch')) {
    await sent.then(printLines).catch((error) => console.error(error.message));
    return 'end';
  }
  const response = await sent;
  return [response.status, response.headers.get('etag'), toBase64(new Uint8Array(await response.arrayBuffer()))].join();
}

async function printLines(response) {
  let rest = '';
  for await (const piece of response.body.pipeThrough(new TextDecoderStream())) {
    const lines = (rest + piece).split('\n');
    rest = lines.pop();
    for (const line of lines) console.log(toBase64(new TextEncoder().encode(line)));
  }
}

// A browser collects the changes of a watch here.
const watched = { changes: [], breaks: 0 };

function listen(query) {
  const source = new EventSource(`/v1/watch?${new URLSearchParams(query)}`);
  source.addEventListener('set', (event) => watched.changes.push(JSON.parse(event.data)));
  // An error that the node sends has data. The end of its stream follows, and is counted.
  source.addEventListener('error', (event) => (watched.breaks += event.data ? 0 : 1));
}

if (typeof process !== 'undefined') {
  require('node:readline').createInterface(process.stdin).on('line', (line) => exchange(line).then(console.log));
}
