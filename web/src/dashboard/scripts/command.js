// Shell commands with a button that copies them.
const command = (() => {
  const CONFIRMATION_MS = 2000;

  // One word for a POSIX shell.
  const quote = (word) => (/^[\w%+,./:@-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

  // Names the variable that holds the token, never the token: commands end up in chats and shell histories.
  function forPath(path, ...options) {
    const authorization = access.isSignedIn() ? ['-H "Authorization: Bearer $VAULTDB_TOKEN"'] : [];
    return ['curl', ...authorization, ...options.map(quote), quote(location.origin + path)].join(' ');
  }

  async function copy(code) {
    try {
      await navigator.clipboard.writeText(code.textContent);
      return true;
    } catch {
      // Without TLS, browsers offer the Clipboard API only on localhost.
      getSelection().selectAllChildren(code);
      return document.execCommand('copy');
    }
  }

  function block(text, label = 'Copy') {
    const code = make('code', {}, text);
    const control = button(label, async () => {
      setText(control, (await copy(code)) ? 'Copied' : 'Press Ctrl+C');
      announce(control.textContent);
      setTimeout(() => setText(control, label), CONFIRMATION_MS);
    });
    return make('div', { class: 'command' }, code, control);
  }

  return { forPath, block };
})();
