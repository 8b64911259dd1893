// Buttons that inject faults, if the node runs with --enable-fault-injection.
const faults = (() => {
  // Groups of buttons, each with its label and the body of POST /v1/faults.
  const FAULTS = [
    ['Actors', [
      ['Panic the store', { kind: 'actor_panic', component: 'store' }],
      ['Panic the dispatcher', { kind: 'actor_panic', component: 'dispatcher' }],
      ['Hang the dispatcher', { kind: 'actor_hang', component: 'dispatcher', duration: '5s' }],
      ['Hang the Raft actor', { kind: 'actor_hang', component: 'raft', duration: '5s' }],
    ]],
    ['Disk', [
      ['Slow fsync, 10 s', { kind: 'fsync_delay', delay: '500ms', duration: '10s' }],
      ['Fail the next fsync', { kind: 'fsync_fail', duration: '10s' }],
      ['Fill the disk, 15 s', { kind: 'disk_full', duration: '15s' }],
      ['Flip bits in the data', { kind: 'flip_bits', file: 'rocksdb' }],
    ]],
    ['Network', [
      ['Cut off, 10 s', { kind: 'peer_drop', duration: '10s' }],
      ['Slow network, 15 s', { kind: 'peer_delay', delay: '200ms', duration: '15s' }],
    ]],
  ];

  async function send(name, method, fault) {
    const target = $('target').value;
    const what = `${name} on ${target}`;
    setResult($('result'), 'plain', `${what} …`);
    const options = fault ? { method, body: JSON.stringify(fault), headers: { 'Content-Type': 'application/json' } } : { method };
    const answer = await access.request(`/v1/members/${encodeURIComponent(target)}/faults`, options);
    if (answer.status === 200) setResult($('result'), 'good', `✓ ${what}: done.`);
    else if (access.isUnknown(answer)) setResult($('result'), 'warn', `${what}: outcome unknown, ${answer.body.detail}`);
    else setResult($('result'), 'bad', `✕ ${what}: ${answer.body.detail}`);
  }

  function enableButtons() {
    for (const control of $('faults').querySelectorAll('button')) control.disabled = $('target').selectedOptions[0]?.disabled ?? true;
  }

  function show({ nodes }) {
    $('break').hidden = !nodes.some((node) => node.name === clusterState.own && node.report.fault_injection);
    const preselected = $('target').options.length === 0 && nodes.find((node) => node.role === 'follower');
    setOptions($('target'), nodes.map(({ name, role, status }) => ({ value: name, text: `${name}, ${role}`, isDisabled: !status })));
    if (preselected) $('target').value = preselected.name;
    enableButtons();
  }

  const group = (title, buttons) => make('div', {}, make('h3', {}, title), ...buttons);
  $('faults').append(
    ...FAULTS.map(([title, entries]) => group(title, entries.map(([name, fault]) => button(name, () => send(name, 'POST', fault))))),
    group('Reset', [button('Clear all faults', () => send('Clear all faults', 'DELETE'))]));
  $('target').addEventListener('change', enableButtons);

  return { show };
})();
