// The headline and the key figures.
const summary = (() => {
  function showVerdict({ state, title, advice, hasQuorum, isMinor = false }) {
    const glyph = diagnosis.GLYPHS[state];
    setAttribute($('verdict-box'), 'data-state', state);
    $('verdict-box').classList.toggle('is-minor', isMinor);
    setText($('verdict-sign'), glyph);
    setText($('verdict'), title);
    setText($('verdict-more'), advice);
    $('runbook-link').hidden = state !== 'failed' || Boolean(hasQuorum);
    document.title = `${state === 'healthy' ? '' : `${glyph} `}${title} · VaultDB`;
  }

  function showFigure(id, value, note) {
    setText($(id).children[1], value);
    setText($(id).children[2], note);
  }

  // `keys` is the exact count, if the node has one. `latest` is the current traffic.
  function show({ verdict, leader, status }, keys, latest) {
    showVerdict(verdict);
    showFigure('figure-leader', leader ?? 'none', `term ${format.count(status.cluster.term)}`);
    if (keys) showFigure('figure-keys', format.count(keys.count), `at revision ${format.count(keys.revision)}`);
    else showFigure('figure-keys', format.estimate(status.store.keys_estimate), 'rough estimate');
    showFigure('figure-requests', format.rate(latest.requests), latest.errors ? `${format.rate(latest.errors)} errors/s` : 'no errors');
    $('figure-requests').classList.toggle('is-failing', latest.errors > 0);
    showFigure('figure-latency', format.latency(latest.p99_ms), 'slowest node');
  }

  return { showVerdict, show };
})();
