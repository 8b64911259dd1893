// The view "Users": users with their roles, and roles with their permissions. It does not refresh by itself, because each read goes
// into the audit log.
const users = (() => {
  const ROOT = 'root';
  const RIGHTS = { read: 'read', write: 'write', readwrite: 'read and write' };

  // Of the latest read. Answers to earlier ones are ignored.
  let readNumber = 0;
  let roleNames = [];

  const pathOf = (kind, name) => `/v1/${kind}s/${encodeURIComponent(name)}`;

  function describe(permission) {
    const [key, prefix, start, end] = ['key', 'prefix', 'start', 'end']
      .map((name) => (name in permission || `${name}_base64` in permission ? bytes.toName(keyApi.field(permission, name)) : null));
    if (permission.all) return 'all keys';
    if (key !== null) return `the key ${key}`;
    if (prefix !== null) return prefix ? `the prefix ${prefix}` : 'all keys';
    return end === null ? `from ${start} on` : `from ${start} to before ${end}`;
  }

  const allowance = (permission) => (permission.monitor ? 'read metrics and the cluster view' : `${RIGHTS[permission.rights]} ${describe(permission)}`);

  function ask(kind, change) {
    const onEnd = async (sentence) => {
      if ($('users-view').hidden) return;
      await load(sentence);
      // The button that had the focus may be gone.
      if (document.activeElement === document.body) $(`${kind}s-title`).focus();
    };
    userDialog.open({ ...change, onEnd });
  }

  const addUser = () => ask('user', {
    title: 'New user', label: 'Add', fields: ['name', 'password', 'again'],
    hint: 'Without a password, the user signs in only with a client certificate.',
    request: ({ name, password }) => ['POST', '/v1/users', { name, password: password || null }],
    done: ({ name }) => `The user ${name} is added.`,
  });

  const addRole = () => ask('role', {
    title: 'New role', label: 'Add', fields: ['name'],
    request: ({ name }) => ['POST', '/v1/roles', { name }],
    done: ({ name }) => `The role ${name} is added.`,
  });

  const remove = (kind, name) => ask(kind, {
    title: `Remove the ${kind} ${name}?`, label: 'Remove',
    hint: kind === 'user' ? 'Its clients lose their access at once.' : 'All its users lose it at once.',
    request: () => ['DELETE', pathOf(kind, name)],
    done: () => `The ${kind} ${name} is removed.`,
  });

  const setPassword = (name) => ask('user', {
    title: `New password for ${name}`, label: 'Save', fields: ['password', 'again'], needsPassword: true,
    hint: 'This ends all sessions of the user.',
    request: ({ password }) => ['POST', `${pathOf('user', name)}/password`, { password }],
    done: () => `${name} has a new password.`,
  });

  const grantRole = (name) => ask('user', {
    title: `Grant a role to ${name}`, label: 'Grant', fields: ['role'], roles: [...new Set([...roleNames, ROOT])],
    hint: 'The role root allows everything.',
    request: ({ role }) => ['POST', `${pathOf('user', name)}/grant`, { role }],
    done: ({ role }) => `${name} has the role ${role}.`,
  });

  const revokeRole = (name, role) => ask('user', {
    title: `Revoke the role ${role} from ${name}?`, label: 'Revoke',
    request: () => ['POST', `${pathOf('user', name)}/revoke`, { role }],
    done: () => `${name} no longer has the role ${role}.`,
  });

  function permissionOf({ rights, kind, key, end, literal }) {
    if (kind === 'monitor') return { monitor: true };
    if (kind === 'all') return { rights, all: true };
    const encode = (name) => btoa(bytes.fromName(name));
    return { rights, literal: Boolean(literal), [`${kind}_base64`]: encode(key), ...(end ? { end_base64: encode(end) } : {}) };
  }

  const grantPermission = (name) => ask('role', {
    title: `Grant a permission to ${name}`, label: 'Grant', fields: ['kind'],
    hint: 'It replaces the permission for the same keys. Writing does not include reading.',
    request: (entered) => ['POST', `${pathOf('role', name)}/grant`, permissionOf(entered)],
    done: (entered) => `${name} may ${allowance(permissionOf(entered))}.`,
  });

  const revokePermission = (name, { rights, ...scope }) => ask('role', {
    title: `Revoke this permission from ${name}?`, label: 'Revoke', hint: `With it, the role may ${allowance({ rights, ...scope })}.`,
    request: () => ['POST', `${pathOf('role', name)}/revoke`, scope],
    done: () => `${name} has lost its permission to ${allowance({ rights, ...scope })}.`,
  });

  // `controls` gives the label, the spoken name and the action of each button of a row. `grants` gives the text, the identity and
  // the revocation of each thing that it has.
  function showRows(kind, items, controls, grants, note) {
    const create = ({ name }) => make('li', {}, make('p', {}, make('b', {}, name), ' ', make('span', { class: 'hint' })),
      make('div', { class: 'actions' }, ...controls(name).map(([label, spoken, act]) => button(label, () => act(name), { 'aria-label': spoken }))),
      make('ul', { class: 'grants' }));
    sync($(`${kind}-rows`), items, ({ name }) => name, create, (row, item) => {
      setText(row.querySelector('.hint'), note(item));
      sync(row.lastChild, grants(item), ([, id]) => id, ([text, , revoke]) => make('li', {}, make('span', {}, text),
        button('×', revoke, { 'aria-label': `Revoke ${text} from ${item.name}`, title: 'Revoke' })));
    });
    setText($(`${kind}-count`), format.plural(items.length, kind));
  }

  const permissionsOf = ({ permissions, monitor }) => (monitor ? [...permissions, { monitor }] : permissions);

  function show(allUsers, allRoles) {
    roleNames = allRoles.map(({ name }) => name);
    showRows('user', allUsers, (name) => [
      ['Grant …', `Grant a role to ${name}`, grantRole],
      ['Password …', `Password of ${name}`, setPassword],
      ['Remove …', `Remove the user ${name}`, () => remove('user', name)],
    ], ({ name, roles }) => roles.map((role) => [role, role, () => revokeRole(name, role)]),
    (user) => [!user.roles.length && 'no roles', !user.has_password && 'no password'].filter(Boolean).join(', '));
    showRows('role', allRoles, (name) => [
      ['Grant …', `Grant a permission to ${name}`, grantPermission],
      ['Remove …', `Remove the role ${name}`, () => remove('role', name)],
    ], (role) => permissionsOf(role).map((each) => [allowance(each), JSON.stringify(each), () => revokePermission(role.name, each)]),
    (role) => (role.name === ROOT ? 'allows everything' : permissionsOf(role).length ? '' : 'no permissions'));
  }

  async function readAll(kind) {
    const all = [];
    for (let after = ''; after !== null;) {
      const { status, body } = await access.request(`/v1/${kind}?after=${encodeURIComponent(after)}`);
      if (status !== 200) throw new Error(body.detail);
      all.push(...body[kind]);
      after = body.next;
    }
    return all;
  }

  // `news` is a sentence about the change that was just made.
  async function load(news = '') {
    const number = ++readNumber;
    const found = await Promise.all(['users', 'roles'].map(readAll)).catch((error) => error);
    if (number !== readNumber) return;
    const hasFailed = found instanceof Error;
    setResult($('users-result'), hasFailed ? 'bad' : 'good', hasFailed ? `${news} Cannot show the users: ${found.message}.` : news);
    $('accounts').hidden = hasFailed;
    if (!hasFailed) show(...found);
  }

  // Leaves nothing for the next user who signs in.
  function stop() {
    readNumber += 1;
    userDialog.close();
    show([], []);
    setText($('users-result'), '');
    $('accounts').hidden = true;
  }

  $('user-new').addEventListener('click', addUser);
  $('role-new').addEventListener('click', addRole);

  return { load, stop };
})();
