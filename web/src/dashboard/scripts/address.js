// The part of the page's URL after "#": a view and what it shows, such as #keys?key=app/color. Values are byte strings.
//
// Invariant: opening an address reads, but never writes.
const address = (() => {
  // The latest entry of the browser's history is a small step, such as a typed letter, which the next one replaces.
  let isTentative = false;

  // Leaves out empty values.
  function of(view, values = {}) {
    const query = bytes.toQuery(Object.fromEntries(Object.entries(values).filter(([, value]) => value)));
    return `#${view}${query && '?'}${query.replaceAll('%2F', '/')}`;
  }

  function current() {
    const [, view, query] = location.hash.match(/^#?([^?]*)\??(.*)$/s);
    const pairs = query.split('&').map((pair) => pair.match(/^([^=]*)=?(.*)$/s));
    return { view, values: Object.fromEntries(pairs.map(([, name, value]) => [name, bytes.percentDecode(value)])) };
  }

  // Records what a view already shows, for the back button, for a reload, and for a return to its tab.
  function record(view, values, isSmallStep) {
    const next = of(view, values);
    const now = current();
    if (next !== of(now.view, now.values)) {
      history[isTentative ? 'replaceState' : 'pushState'](null, '', next);
      isTentative = isSmallStep;
    }
    isTentative &&= isSmallStep;
    $(`${view}-tab`).href = next;
  }

  addEventListener('hashchange', () => { isTentative = false; });

  return { of, current, record };
})();
