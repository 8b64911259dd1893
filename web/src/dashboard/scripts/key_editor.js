// The dialogs that create, edit and delete a key.
//
// Invariant: saving changes only the bytes that the user changed, and a failed save keeps the draft.
const keyEditor = (() => {
  // Text fields turn every line break into LF. A value is edited in the first encoding that survives this.
  const ENCODINGS = [
    { label: 'Value', toDraft: bytes.toText, toValue: bytes.fromText },
    { label: 'Value (lines end with CRLF)', toDraft: bytes.toText, toValue: (draft) => bytes.fromText(draft.replaceAll('\n', '\r\n')) },
    { label: 'Value in hex (binary data or mixed line endings)', toDraft: bytes.toHex, toValue: bytes.fromHex },
  ];
  const UNSEEN_NAMED_MAX = 8;

  // The state of the open dialog. `base` is the stored key that a write replaces.
  let session = null;

  function encodingOf(value) {
    return ENCODINGS.find(({ toDraft, toValue }) => {
      const draft = toDraft(value);
      return draft !== null && toValue(draft.replace(/\r\n?/g, '\n')) === value;
    });
  }

  // `done` is called with the key as it was saved.
  function edit(base, done) {
    const isNew = base.revision === null;
    const encoding = encodingOf(base.value);
    setText($('editor-title'), isNew ? 'New key' : 'Edit key');
    setText($('editor-label'), encoding.label);
    setText($('editor-result'), '');
    Object.assign($('editor-key'), { value: bytes.toName(base.key), readOnly: !isNew });
    $('editor-value').value = encoding.toDraft(base.value);
    const original = $('editor-value').value;
    session = { base, done, encoding, original, isJson: valueView.isJson(original) };
    hideConflict();
    checkDraft();
    showLease();
    $('editor').showModal();
    $(isNew ? 'editor-key' : 'editor-value').focus();
  }

  function checkDraft() {
    const draft = $('editor-value').value;
    $('editor-warning').hidden = !session.isJson || valueView.isJson(draft);
    // A text field obeys them.
    const unseen = [...new Set((draft.match(UNSEEN) ?? []).join(''))].slice(0, UNSEEN_NAMED_MAX).join(' ');
    setResult($('editor-unseen'), 'warn', unseen && `This field does not show that the value contains ${unseen}.`);
  }

  function showLease() {
    const { lease } = session.base;
    session.hadLease ||= Boolean(lease);
    $('editor-lease').hidden = !session.hadLease;
    setText($('editor-lease'), lease ? `The key keeps its lease ${lease}, and is deleted when that ends.` : 'The key no longer has a lease. If you save it, it never expires.');
  }

  function hideConflict() {
    $('conflict').hidden = true;
    setText($('editor-save'), 'Save');
  }

  // Reports the outcomes that are the same for all writes.
  async function send(change, result, verb) {
    setResult(result, 'plain', 'Waiting for the cluster …');
    const answer = await keyApi.write(change);
    if (answer.outcome === 'refused') setResult(result, 'bad', `Not ${verb}: ${answer.detail}.`);
    if (answer.outcome === 'unknown') {
      setResult(result, 'warn', `Outcome unknown: the key may or may not be ${verb}. It is safe to try again.`);
    }
    return answer;
  }

  async function save() {
    const key = bytes.fromName($('editor-key').value);
    const value = session.encoding.toValue($('editor-value').value);
    if (value === null) {
      setResult($('editor-result'), 'bad', 'Not saved: write each byte as two hex digits, such as 00 ff.');
      return;
    }
    const { lease } = session.base;
    const { outcome, revision } = await send({ key, value, lease, revision: session.base.revision }, $('editor-result'), 'saved');
    if (outcome === 'conflict') await showConflict(key);
    if (outcome !== 'applied') return;
    $('editor').close();
    session.done({ key, value, lease, revision });
  }

  // The next save may replace the other value, but only because the user has seen it.
  async function showConflict(key) {
    const problem = session.base.revision === null ? 'this key already exists' : 'the key has changed since you opened it';
    const current = await keyApi.read(key).catch(() => null);
    hideConflict();
    setResult($('editor-result'), 'bad', `Not saved: ${problem}.${current?.revision === null ? ' It was deleted.' : ''}`);
    // A second press of Enter must not overwrite.
    $('editor-value').focus();
    if (!current) return;
    session.base = current;
    showLease();
    setText($('editor-save'), current.revision === null ? 'Create again' : 'Overwrite');
    if (current.revision === null) return;
    $('conflict').hidden = false;
    setText($('conflict-title'), `Current value, revision ${format.count(current.revision)}`);
    valueView.show($('conflict-value'), current.value);
  }

  // `done` is called with whether the key was deleted; if not, it has changed.
  function confirmDelete(base, done) {
    session = { base, done };
    setText($('delete-key'), bytes.toName(base.key));
    setText($('delete-hint'), base.lease ? 'The key has a lease, so you cannot undo this.' : 'You can restore it from its history, until that is compacted.');
    setText($('delete-result'), '');
    $('delete').showModal();
  }

  async function remove() {
    const { outcome } = await send({ ...session.base, value: null }, $('delete-result'), 'deleted');
    if (outcome !== 'applied' && outcome !== 'conflict') return;
    $('delete').close();
    session.done(outcome === 'applied');
  }

  connectDialog($('editor'), save, () => $('editor-value').value === session.original || confirm('Discard your changes?'));
  connectDialog($('delete'), remove, () => true);
  $('editor-value').addEventListener('input', checkDraft);
  $('editor-key').addEventListener('input', () => {
    session.base = { revision: null };
    session.hadLease = false;
    showLease();
    hideConflict();
  });

  return { edit, confirmDelete, send };
})();
