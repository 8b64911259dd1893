// The keys that have the typed text anywhere in their names or values.
//
// Invariant: at most one search runs, however fast the user types.
const keySearch = (() => {
  const ROWS_MAX = 50;

  // The latest search. Answers to earlier ones are ignored.
  let wanted = null;
  let running = Promise.resolve();

  const report = (tone, text) => setResult($('matches-result'), tone, text);

  function createRow(key, onKey) {
    return make('li', {}, button(bytes.toName(key), () => onKey(key), { class: 'key', title: bytes.toName(key) }));
  }

  async function find(own) {
    const range = { text: own.text, ignore_case: true, keys_only: true, limit: ROWS_MAX + 1 };
    const { items, isStale, error } = await keyApi.list(range, false, 'search').catch((failure) => ({ error: failure }));
    if (own !== wanted) return;
    if (error) return report('bad', `Cannot search: ${error.message}.`);
    $('match-rows').replaceChildren(...items.slice(0, ROWS_MAX).map((item) => createRow(keyApi.field(item, 'key'), own.onKey)));
    if (isStale) report('warn', keyApi.STALE_WARNING);
    else if (items.length > ROWS_MAX) report('plain', 'There are more. Enter a longer text, or use vaultdb grep.');
    else report('plain', items.length ? '' : 'No key or value has this text.');
  }

  // A text that ends with "/" names a folder, which the tree shows.
  function show(text, onKey) {
    const own = text && !text.endsWith('/') ? { text, onKey } : null;
    wanted = own;
    $('matches').hidden = !own;
    $('match-rows').replaceChildren();
    report('plain', own ? 'Searching …' : '');
    running = running.then(() => own && own === wanted && find(own));
  }

  return { show };
})();
