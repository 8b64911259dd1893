// Lets a user who has signed in with a password change it.
(() => {
  function request({ current, password }) {
    return ['POST', `/v1/users/${encodeURIComponent(access.userName())}/password`, { current_password: current, password }];
  }

  function done({ password }) {
    // The new password has ended the session of this tab, too.
    access.signInAgain(password);
    return 'Your password is changed.';
  }

  $('own-password').addEventListener('click', () => userDialog.open({
    title: 'Change your password',
    hint: 'This ends all your other sessions.',
    label: 'Change',
    fields: ['current', 'password', 'again'],
    needsPassword: true,
    request,
    done,
    onEnd: (text) => setResult($('own-result'), 'good', text),
  }));
})();
