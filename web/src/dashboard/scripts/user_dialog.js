// The dialog in which every change of a user or role is entered and confirmed.
//
// Invariant: a password stays in the page only while the dialog is open.
const userDialog = (() => {
  // Each kind of permission needs these further fields.
  const FIELDS_OF_KIND = {
    prefix: ['rights', 'key', 'literal'],
    key: ['rights', 'key', 'literal'],
    start: ['rights', 'key', 'end', 'literal'],
    all: ['rights'],
    monitor: [],
  };

  const dialog = $('account');
  const form = dialog.querySelector('form');

  let change = null;
  // If a repetition is refused, the first attempt may still take effect.
  let isUncertain = false;

  const values = () => Object.fromEntries(new FormData(form));

  // Fields that are disabled are neither checked nor sent.
  function showFields() {
    const { fields = [] } = change;
    const shown = fields.includes('kind') ? [...fields, ...FIELDS_OF_KIND[form.elements.kind.value]] : fields;
    for (const label of form.querySelectorAll('label')) {
      label.hidden = !shown.includes(label.control.name);
      label.control.disabled = label.hidden;
    }
    setText($('account-key'), { prefix: 'Prefix', start: 'First key' }[form.elements.kind.value] ?? 'Key');
  }

  // `request` turns the values of the `fields` into a method, a path and a body. `done` turns them into the sentence that
  // `onEnd` gets if the change was made.
  function open(next) {
    [change, isUncertain] = [next, false];
    form.reset();
    setText($('account-title'), change.title);
    setText($('account-hint'), change.hint ?? '');
    setText($('account-result'), '');
    setText($('account-confirm'), change.label);
    $('account-confirm').className = change.fields ? 'primary' : 'danger';
    form.elements.password.required = Boolean(change.needsPassword);
    setOptions(form.elements.role, ['', ...(change.roles ?? [])].map((value) => ({ value, text: value || 'Choose a role' })));
    showFields();
    dialog.showModal();
  }

  async function submit() {
    const entered = values();
    if (entered.password !== entered.again) {
      setResult($('account-result'), 'bad', 'The passwords differ.');
      return;
    }
    setResult($('account-result'), 'plain', 'Waiting for the cluster …');
    const [method, path, body] = change.request(entered);
    const answer = await access.request(path, { method, body: JSON.stringify(body) });
    isUncertain ||= access.isUnknown(answer);
    if (answer.status === 200) dialog.close();
    else if (isUncertain) setResult($('account-result'), 'warn', `Outcome unknown, so check the result: ${answer.body.detail}.`);
    else setResult($('account-result'), 'bad', `Not changed: ${answer.body.detail}.`);
    change.onEnd(answer.status === 200 ? change.done(entered) : '');
  }

  connectDialog(dialog, submit, () => true);
  form.elements.kind.addEventListener('change', showFields);
  // The event comes late, and the dialog may be open again.
  dialog.addEventListener('close', () => dialog.open || form.reset());

  return { open, close: () => dialog.close() };
})();
