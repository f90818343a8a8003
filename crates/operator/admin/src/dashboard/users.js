// Page of the users that are stored in the cluster: list, add, change, delete, import and export.

import { ask, pathName, queryString } from './api.js';
import { dialog, lockoutWarning } from './dialog.js';
import { h, show } from './dom.js';
import { counted } from './format.js';
import { connectedNow } from './harm.js';
import { List } from './list.js';
import { isOperator, live, mayWrite } from './live.js';
import { orMissing, Seen } from './seen.js';
import { exportFile, importFile } from './transfer.js';
import {
  button,
  empty,
  field,
  heading,
  hint,
  iconButton,
  input,
  link,
  mono,
  searchField,
} from './widgets.js';

export function users(page, query) {
  const change = (action, user) => () => action(user).then((done) => done && list.reload());
  const list = new List({
    path: 'users',
    controls: [
      searchField('Part of a user name', query.filter),
      input('group', {
        type: 'search',
        placeholder: 'Group',
        'aria-label': 'Exact group name',
        value: query.group,
      }),
      input('claim', {
        type: 'search',
        placeholder: 'Claim=value',
        'aria-label': 'Claim and value',
        value: query.claim,
      }),
    ],
    columns: [
      ['User', (user) => mono(user.name), 'text'],
      [
        'Groups',
        (user) => user.groups.length > 0 && h('span', { class: 'chips' }, user.groups.map(groupChip)),
        'wide',
      ],
      ['Claims', (user) => Object.entries(user.claims).map(claimSummary).join('; '), 'soft'],
      ['Password', (user) => [user.hash, user.scram && 'SCRAM'].filter(Boolean).join(', ') || 'none', 'soft'],
      [
        '',
        (user) => [
          link('Clients', 'clients', { user: user.name }),
          mayWrite() && [
            button('Edit claims', change(editClaims, user)),
            iconButton('edit', `Edit ${user.name}`, change(editUser, user)),
            iconButton('remove', `Delete ${user.name}`, change(deleteUser, user)),
          ],
        ],
        'side-cell actions',
      ],
    ],
    nothing: (isSearch) =>
      isSearch
        ? empty('No user matches', null, 'search')
        : empty(
            'No users in the cluster',
            'Add a user with a password, or import many from a file.',
            'users',
          ),
  });
  const actions = mayWrite() && [
    isOperator() && button('Import', change(importUsers)),
    isOperator() && button('Export', () => exportFile('users', 'The file contains password hashes. Keep it secret.')),
    button('Add user', change(addUser), 'main-act'),
  ];
  page.append(
    heading(
      'Users',
      'Valid on every node at once. Users from password files also work, but are not listed.',
      actions,
    ),
    list.element,
  );
}

export function userPath(name) {
  return `users/${pathName(name)}`;
}

/// The user of this name. `user` is null for a new one.
export function seenUser(name, user, advice) {
  const lines = ({ groups, claims }) => [
    ...groups.map((group) => `Group ${group}`),
    ...Object.entries(claims).flatMap(([claim, dates]) => [
      `Claim ${claim}`,
      ...Object.keys(dates).map((value) => `Claim ${claim}: ${value}`),
    ]),
  ];
  const hidden = user ? 'It has a new password.' : undefined;
  return new Seen(user, { read: () => orMissing(ask(userPath(name))), lines, advice, hidden });
}

function groupChip(group) {
  return h('a', { class: 'pill info', href: `#/users${queryString({ group })}` }, group);
}

function claimSummary([name, dates]) {
  const values = Object.keys(dates);
  return `${name}: ${values.length > 0 && values.length <= 3 ? values.join(', ') : counted(values.length, 'value')}`;
}

async function firstPasswordWarning() {
  const { enabled } = await ask('users', { query: { limit: 1 } });
  const connected = counted(live.overview?.totals.connected ?? 0, 'client');
  const text =
    'Every node then disconnects and refuses clients without valid credentials. ' +
    `Deleting the user does not undo this. Connected now: ${connected}.`;
  return !enabled && isOperator() && lockoutWarning('The first password ends anonymous access', text);
}

/// Shows a warning only while the first of these fields, the password, has a value.
function whileFilled(fields, warning) {
  const [password, element] = [fields[0].querySelector('input'), h('div', { class: 'w6 optional' })];
  password.addEventListener('input', () => show(element, password.value && warning));
  return element;
}

function userFields({ groups = [], scram = false }, passwordHelp) {
  const password = input('password', { type: 'password', autocomplete: 'new-password' });
  const generate = button('Generate', () => {
    const random = String.fromCharCode(...crypto.getRandomValues(new Uint8Array(21)));
    Object.assign(password, { type: 'text', value: btoa(random).replace(/[+/]/g, '') });
    password.dispatchEvent(new Event('input'));
    password.select();
  });
  return [
    field('Password', 'w6', h('span', { class: 'joined' }, password, generate), passwordHelp),
    field('Groups', 'w6', input('groups', { value: groups.join(', ') }), 'Separated by commas.'),
    h(
      'label',
      { class: 'check w6' },
      input('scram', { type: 'checkbox', checked: scram }),
      'Allow SCRAM logins',
      hint('MQTT 5.0'),
    ),
  ];
}

/// The request for the fields that differ from `user`. The node keeps the others.
function changesOf({ password, groups, scram }, user) {
  const changes = {};
  if (password) Object.assign(changes, { password, scram: Boolean(scram) });
  else if (Boolean(scram) !== user.scram) throw new Error('Enter a password to switch SCRAM on or off.');
  const names = groups
    .split(',')
    .map((name) => name.trim())
    .filter(Boolean);
  changes.add_groups = names.filter((name) => !user.groups.includes(name));
  changes.remove_groups = user.groups.filter((name) => !names.includes(name));
  return changes;
}

async function addUser() {
  const blank = { groups: [], scram: false };
  const fields = userFields(blank, 'It cannot be shown later. Leave it empty for a user with a certificate or token.');
  return dialog({
    title: 'Add a user',
    content: [
      field('User name', 'w6', input('name', { required: true })),
      fields,
      whileFilled(fields, await firstPasswordWarning()),
    ],
    verb: 'Add user',
    async submit(values) {
      const name = values.name.trim();
      const body = { name, ...changesOf(values, blank) };
      const seen = seenUser(name, null, 'Choose another name, or edit that user.');
      await seen.change((condition) => ask('users', { method: 'POST', body, condition }));
      return `Added ${name}`;
    },
  });
}

export async function saveUser(name, seen, body) {
  await seen.change((condition) => ask(userPath(name), { method: 'PUT', body, condition }));
  return `Saved ${name}`;
}

async function editUser(user) {
  const seen = seenUser(user.name, user);
  const connected = await connectedNow({ user: user.name });
  const fields = userFields(user, 'Leave it empty for no change. A new password disconnects clients with the old one.');
  return dialog({
    title: `Edit ${user.name}`,
    text: `A change applies to its clients at once. ${connected}`,
    content: [fields, whileFilled(fields, await firstPasswordWarning())],
    verb: 'Save',
    submit: (values) => saveUser(user.name, seen, changesOf(values, user)),
  });
}

async function editClaims(user) {
  const connected = await connectedNow({ user: user.name });
  const seen = seenUser(user.name, user);
  const lines = (text) =>
    text
      .split('\n')
      .map((line) => line.trim())
      .filter(Boolean);
  const present = Object.entries(user.claims).map(([name, dates]) => `${name}: ${Object.keys(dates).join(', ')}`);
  return dialog({
    title: `Claims of ${user.name}`,
    text: `A stored claim replaces the claim of that name in tokens, even without values. ${connected}`,
    content: [
      present.length > 0 && field('Now', 'w6', h('textarea', { readonly: true, value: present.join('\n') })),
      field('Claim', 'w6', input('name', { required: true, autofocus: true, value: Object.keys(user.claims)[0] })),
      field('Add values', 'w6', h('textarea', { name: 'added', spellcheck: 'false' }), 'One in each line.'),
      field('Remove values', 'w6', h('textarea', { name: 'removed', spellcheck: 'false' }), 'One in each line.'),
    ],
    verb: 'Save',
    submit({ name, added, removed }) {
      const claim = name.trim();
      const body = { add_claims: { [claim]: lines(added) }, remove_claims: { [claim]: lines(removed) } };
      return saveUser(user.name, seen, body);
    },
  });
}

async function deleteUser(user) {
  const { name } = user;
  const seen = seenUser(name, user);
  const objection = h('div', { class: 'w6 optional' });
  return dialog({
    title: `Delete ${name}?`,
    text:
      'Clients that logged in with its password are disconnected, and their sessions are kept. ' +
      `To stop logins with a certificate or token too, ban the user. ${await connectedNow({ user: name })}`,
    content: objection,
    verb: 'Delete',
    danger: true,
    async submit({ consent }) {
      const query = { force: Boolean(consent) };
      await seen.change((condition) => ask(userPath(name), { method: 'DELETE', query, condition })).catch((error) => {
        if (error.status !== 409) throw error;
        const reason = error.message.replace(/^.*?: (.*) To remove it anyway.*$/s, '$1');
        show(objection, lockoutWarning('Deleting this user lets it do more', reason));
        throw new Error('Nothing was deleted. Confirm the warning to delete the user anyway.');
      });
      return `Deleted ${name}`;
    },
  });
}

async function importUsers() {
  return importFile('users', {
    text: 'Adds new users and updates existing ones. A password file works, too.',
    example: 'name,password,groups\nsensor-1,PASSWORD,sensors',
    warning: await firstPasswordWarning(),
  });
}
