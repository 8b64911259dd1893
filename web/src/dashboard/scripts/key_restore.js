// The dialog that gives a key the value of an earlier version.
//
// Invariant: it replaces only the value that its diff shows.
const keyRestore = (() => {
  // `change` is the write that the dialog offers; null while there is none.
  let session = null;

  const report = (tone, text) => setResult($('restore-result'), tone, text);

  // Why the version cannot be restored, if so.
  function obstacle(current, { value, lease }) {
    if (current?.value === value) return 'the key already has this value';
    // Without its lease, the lock of a dead client would never end.
    if (lease && lease !== current?.lease) return `this version belonged to lease ${lease}, which the key no longer has`;
    return null;
  }

  async function compare(own) {
    const { key, version } = own;
    const { versions: [latest], oldest } = await keyApi.history(key, { limit: 1 });
    if (version.readableAt < oldest || !latest) throw new Error('this version has been compacted');
    const current = latest.state;
    const refusal = obstacle(current, version.state);
    const diff = refusal ? null : await diffView.ofKey(key, latest.readableAt, version.readableAt);
    if (session !== own) return;
    if (refusal) throw new Error(refusal);
    own.change = { key, value: version.state.value, revision: current?.revision ?? null, lease: current?.lease };
    const effect = current ? `It replaces revision ${format.count(current.revision)}` : 'It creates the key again';
    setText($('restore-hint'), `${effect}${current?.lease ? `, and keeps the lease ${current.lease}` : ''}:`);
    $('restore-diff').replaceChildren(diff);
    $('restore-confirm').disabled = false;
  }

  // `warning` is shown once the comparison is there.
  async function offer(warning) {
    const own = session;
    own.change = null;
    // A second press of Enter must not overwrite.
    $('restore').querySelector('.cancel').focus();
    $('restore-confirm').disabled = true;
    for (const id of ['restore-hint', 'restore-diff']) $(id).replaceChildren();
    report('plain', 'Loading …');
    const text = await compare(own).then(() => warning, (error) => `Cannot restore: ${error.message}.`);
    if (session === own) report('bad', text);
  }

  async function restore() {
    const { change, done } = session;
    if (!change) return;
    const { outcome, revision } = await keyEditor.send(change, $('restore-result'), 'restored');
    if (outcome === 'conflict') await offer('Not restored: the key has just changed. You now see the differences from its new state.');
    if (outcome !== 'applied') return;
    $('restore').close();
    done({ ...change, revision });
  }

  // `done` is called with the key as it was saved.
  function open(key, version, done) {
    session = { key, version, done, change: null };
    setText($('restore-title'), `Restore the value of revision ${format.count(version.revision)}?`);
    setText($('restore-key'), bytes.toName(key));
    $('restore').showModal();
    offer('');
  }

  connectDialog($('restore'), restore, () => true);
  // Leaves nothing for the next user who signs in.
  $('restore').addEventListener('close', () => $('restore').open || $('restore-diff').replaceChildren());

  return { open };
})();
