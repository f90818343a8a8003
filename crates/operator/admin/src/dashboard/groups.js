// Page of user groups. A group exists as long as a user of the cluster belongs to it.

import { ask } from './api.js';
import { dialog } from './dialog.js';
import { h } from './dom.js';
import { counted } from './format.js';
import { List } from './list.js';
import { mayWrite } from './live.js';
import { saveUser, seenUser, userPath } from './users.js';
import {
  button,
  empty,
  field,
  heading,
  iconButton,
  input,
  link,
  mono,
  prose,
  searchField,
  select,
} from './widgets.js';

export function groups(page, query) {
  const change = (name) => () => changeMembers(name).then(list.reload);
  const list = new List({
    path: 'groups',
    controls: searchField('Part of a group name', query.filter),
    columns: [
      ['Group', ({ name }) => mono(name), 'text'],
      ['Members', ({ name, members }) => link(counted(members, 'user'), 'users', { group: name }), 'wide'],
      [
        '',
        ({ name }) => [
          link('Rules', 'rules', { filter: name }),
          mayWrite() && iconButton('edit', `Change the members of ${name}`, change(name)),
        ],
        'side-cell actions',
      ],
    ],
    nothing: (isSearch) =>
      isSearch
        ? empty('No group matches', null, 'search')
        : empty('No groups', 'A group exists as long as a user belongs to it.', 'groups'),
  });
  page.append(
    heading(
      'User groups',
      prose(
        'A rule with `group=NAME` applies to all members. Groups are imported and exported with their users.',
      ),
      mayWrite() && button('Add group', change(), 'main-act'),
    ),
    list.element,
  );
}

function readUser(name) {
  return ask(userPath(name)).catch((error) => {
    throw new Error(`${name}: ${error.message}`);
  });
}

/// Adds users to a group or removes them. Without a name, asks for that of a new group.
function changeMembers(name) {
  return dialog({
    title: name ? `Members of ${name}` : 'Add a group',
    content: [
      name
        ? field(
            'Change',
            'w6',
            select('change', [
              ['add', 'Add these users'],
              ['remove', 'Remove these users'],
            ]),
          )
        : field('Group name', 'w6', input('group', { required: true })),
      field(
        'Users',
        'w6',
        h('textarea', { name: 'members', required: true, spellcheck: 'false' }),
        'One name on each line.',
      ),
    ],
    verb: 'Save',
    async submit(values) {
      const group = name ?? values.group.trim();
      const names = new Set(
        values.members
          .split('\n')
          .map((line) => line.trim())
          .filter(Boolean),
      );
      // All users are read first, so that a mistyped name changes nothing.
      const members = [];
      for (const member of names) members.push(await readUser(member));
      const body = values.change === 'remove' ? { remove_groups: [group] } : { add_groups: [group] };
      for (const user of members) await saveUser(user.name, seenUser(user.name, user), body);
      return `Changed ${counted(names.size, 'user')}`;
    },
  });
}
