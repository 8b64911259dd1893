// Exports, copies and deletes the folder that the user is in.
//
// Invariant: a delete takes no key that was written after the dialog counted them.
const keyFolder = (() => {
  // The download has begun by then.
  const BLOB_KEPT_MS = 60000;

  let folder = '';
  // What the button of the open dialog does. It returns a sentence if it has succeeded.
  let action = null;

  const report = (tone, text) => setResult($('folder-result'), tone, text);
  const post = (path, options) => access.request(path, { method: 'POST', ...options });
  const transact = (txn, headers) => post('/v1/txn', { body: JSON.stringify(txn), headers });

  function show(path) {
    folder = path?.endsWith('/') ? path : '';
    $('folder').hidden = !folder || !rights.mayRead(folder);
    $('folder-copy').hidden = !rights.mayWriteAny();
    $('folder-delete').hidden = !rights.mayWrite(folder);
    setText($('folder-name'), bytes.toName(folder));
  }

  async function download() {
    const name = `${folder.slice(0, -1).replace(/[^\w-]+/g, '_') || 'keys'}.ndjson`;
    const query = bytes.toQuery({ prefix: folder, consistency: 'linearizable' });
    setResult($('key-result'), 'plain', 'Exporting …');
    try {
      const answer = await access.send(`/v1/kv?${query}`, { headers: { Accept: 'application/x-ndjson' } });
      if (!answer.ok) throw new Error((await answer.json()).detail);
      const href = URL.createObjectURL(await answer.blob());
      make('a', { href, download: name }).click();
      setTimeout(() => URL.revokeObjectURL(href), BLOB_KEPT_MS);
      setResult($('key-result'), 'good', `Exported as ${name}, which vaultdb import reads.`);
    } catch (error) {
      setResult($('key-result'), 'bad', `Not exported: ${error.message}.`);
    }
  }

  function open(verb, nextAction) {
    action = nextAction;
    setText($('folder-title'), `${verb} this folder?`);
    setText($('folder-key'), bytes.toName(folder));
    Object.assign($('folder-confirm'), { textContent: verb, className: verb === 'Copy' ? 'primary' : 'danger' });
    $('folder-fields').hidden = verb !== 'Copy';
    $('folder-target').value = bytes.toName(`${folder.slice(0, -1)}-copy/`);
    $('folder-overwrite').checked = false;
    report('plain', '');
    $('folder-dialog').showModal();
  }

  async function copy(prefix) {
    const typed = bytes.fromName($('folder-target').value);
    const to = typed && !typed.endsWith('/') ? `${typed}/` : typed;
    let next = `/v1/copy?${bytes.toQuery({ prefix, to, overwrite: $('folder-overwrite').checked, dry_run: true })}`;
    let expected = null;
    let keys = 0;
    let leased = 0;
    while (next) {
      const done = `${format.plural(keys, 'key')} copied`;
      report('plain', `Waiting for the cluster … ${done} so far.`);
      const answer = await post(next);
      if (answer.status !== 200) {
        return access.isUnknown(answer)
          ? report('warn', `Outcome unknown: at least ${done}. Try again to go on.`)
          : report('bad', `Stopped with ${done}: ${answer.body.detail}.`);
      }
      next = answer.body.next;
      // The first response is that of the dry run, which counts the keys of the source.
      if (expected === null) expected = answer.body.keys;
      else keys += answer.body.keys;
      leased += answer.body.leased;
    }
    // A copy reads the history, so it can miss a key only after a compaction.
    const unaccounted = expected - keys - leased;
    if (unaccounted > 0) return report('bad', `The copy may lack ${format.plural(unaccounted, 'key')}, removed meanwhile. Check it before you use it.`);
    return `Copied ${format.plural(keys, 'key')} to ${bytes.toName(to)}${leased ? `, but not ${format.count(leased)} with a lease` : ''}.`;
  }

  async function offerDelete() {
    const keys = { prefix_base64: btoa(folder) };
    const [asked, { status, body }] = [folder, await transact({ then: [{ get: { ...keys, limit: 0 } }] })];
    if (folder !== asked || $('folder-dialog').open) return;
    if (status !== 200) return setResult($('key-result'), 'bad', `Cannot count the keys: ${body.detail}.`);
    const txn = { if: [{ ...keys, is: '<', revision: body.revision + 1 }], then: [{ delete: keys }] };
    const attempt = { txn, id: keyApi.newWriteId(), isUncertain: false };
    open('Delete', () => remove(attempt));
    report('warn', `It has ${format.plural(body.results[0].count, 'key')}. Under Changes, you can bring back those without a lease.`);
  }

  async function remove(attempt) {
    report('plain', 'Waiting for the cluster …');
    const answer = await transact(attempt.txn, { 'Idempotency-Key': attempt.id });
    if (answer.body.succeeded) return `Deleted ${format.plural(answer.body.results[0].deleted, 'key')}.`;
    if (answer.status === 200) return report('bad', 'Not deleted: a key in this folder has just been written. Cancel, and look again.');
    // If a repetition is refused, the first attempt may still take effect.
    attempt.isUncertain ||= access.isUnknown(answer);
    return attempt.isUncertain
      ? report('warn', 'Outcome unknown: the folder may or may not be deleted. It is safe to try again.')
      : report('bad', `Not deleted: ${answer.body.detail}.`);
  }

  async function confirmAction() {
    const success = await action();
    if (!success) return;
    $('folder-dialog').close();
    setResult($('key-result'), 'good', success);
  }

  connectDialog($('folder-dialog'), confirmAction, () => true);
  $('folder-export').addEventListener('click', download);
  $('folder-copy').addEventListener('click', () => open('Copy', copy.bind(null, folder)));
  $('folder-delete').addEventListener('click', offerDelete);

  return { show, current: () => folder };
})();
