// Fills the runbook for a lost quorum with this cluster's nodes. It is part of the page, so it needs no internet.
const runbook = (() => {
  function showList(list, lines) {
    sync(list, lines, ([name]) => name, ([name]) => make('li', {}, make('b', {}, name), make('span')),
      (row, [, text]) => setText(row.lastChild, ` ${text}`));
  }

  function show({ leader, missing, nodes }) {
    $('runbook-unneeded').hidden = !leader;
    showList($('runbook-missing'), missing.map(({ name, haddr, raddr }) => [name, `HTTP ${haddr}, Raft ${raddr}`]));
    const survivors = nodes.filter((node) => node.status && !leader);
    showList($('runbook-survivors'), survivors.map(({ name, status }) => [name, `last_log ${format.count(status.raft.last_log)}`]));
  }

  $('runbook-recover').append(command.block('vaultdb recover --force-new-cluster -id NAME DATA_DIR'));

  return { show };
})();
