// Dialogs that declare a stream or a worker group, and rewind a group or an integration.

import { ask } from './api.js';
import { dialog } from './dialog.js';
import { h } from './dom.js';
import { dateAndTime } from './format.js';
import { field, input, prose } from './widgets.js';

/// The limits of a declaration: key, label, size of the label's unit, and help.
/** @type {[string, string, number, string][]} */
const LIMITS = [
  ['keep_for_seconds', 'Keep for (hours)', 3600, 'A group can be rewound this far.'],
  ['bytes_max', 'Size limit (MiB)', 2 ** 20, 'Empty: only the disk limits it.'],
];

/// Declares a `group` or a `stream`. With `present`, changes the limits of that one.
export function declare(kind, present) {
  const shown = (key, unit) => (present?.[key] ? String(present[key] / unit) : '');
  const limits = LIMITS.map(([key, label, unit, help]) =>
    field(label, 'w3', input(key, { type: 'number', min: 0, step: 'any', value: shown(key, unit) }), help),
  );
  return dialog({
    title: present ? `Declare ${present.name}` : `Declare a ${kind}`,
    text: 'It collects messages without any client, until it is deleted. Lower limits delete messages.',
    content: [!present && identityFields(kind), limits],
    verb: 'Declare',
    async submit(values) {
      const body = present ? { name: present.name } : identityOf(kind, values);
      // An omitted limit keeps its value.
      for (const [key, , unit] of LIMITS)
        if (values[key] !== shown(key, unit)) body[key] = Math.ceil(values[key] * unit);
      await ask('streams', { method: 'POST', body });
      return `Declared ${body.name}`;
    },
  });
}

function identityFields(kind) {
  const name = field('Name', 'w6', input('name', { required: true, pattern: kind === 'group' && '[^\\/]+' }));
  if (kind === 'group') {
    const help = prose('Workers subscribe to `$share/NAME/FILTER`.');
    return [name, field('Topic filter', 'w6', input('topics', { required: true }), help)];
  }
  const filters = h('textarea', { name: 'topics', required: true, spellcheck: 'false' });
  return [name, field('Topic filters', 'w6', filters, 'One on each line.')];
}

function identityOf(kind, { name, topics }) {
  if (kind === 'group') return { name: `$share/${name.trim()}/${topics.trim()}` };
  const filters = topics.split('\n').map((line) => line.trim());
  return { name: name.trim(), filters: filters.filter(Boolean) };
}

export function rewind(name, shownName = name) {
  const help =
    'A time such as `2026-03-01T08:00:00Z`, a duration ago such as `2h`, or `now` to skip the backlog.';
  return dialog({
    title: `Rewind ${shownName}`,
    text: prose(
      'The messages from this time on are delivered again, which needs `keep_for`. Earlier ones that ' +
        'are still waiting stay in the backlog.',
    ),
    content: field('Time', 'w6', input('to', { required: true }), prose(help)),
    verb: 'Rewind',
    danger: true,
    async submit({ to }) {
      const { to_ms, skipped } = await ask('streams/rewind', { method: 'POST', body: { name, to } });
      return `Rewound to ${dateAndTime(to_ms)}${skipped ? `. Skipped messages: ${skipped}` : ''}`;
    },
  });
}
