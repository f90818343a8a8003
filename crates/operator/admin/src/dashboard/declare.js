// Dialogs that declare a stream or a worker group, and rewind a group or an integration.

import { ask } from './api.js';
import { dialog, lockoutWarning } from './dialog.js';
import { h } from './dom.js';
import { bytes, counted, dateAndTime, span } from './format.js';
import { Harm, lossByLimits, storedIn, uncounted } from './harm.js';
import { changedLimits, limitFields } from './limits.js';
import { orMissing, Seen } from './seen.js';
import { field, input, prose } from './widgets.js';

/// Declares a `group` or a `stream`. With `present`, changes the limits of that one.
export function declare(kind, present) {
  let seen = present && seenStream(present.name, present);
  const harm = new Harm(async (body) => {
    const { numbers, text } = lossByLimits((await readStream(body.name)) ?? seen.value, body);
    return { numbers, text: lockoutWarning('These limits delete messages', text) };
  });
  const isDeclared = present?.is_declared;
  return dialog({
    title: isDeclared ? `Limits of ${present.name}` : `Declare ${present?.name ?? `a ${kind}`}`,
    text: 'It collects messages without any client, until it is deleted. Lower limits delete messages.',
    content: [!present && identityFields(kind), limitFields(kind, present), harm.element],
    verb: isDeclared ? 'Save' : 'Declare',
    async submit(values) {
      const body = present ? { name: present.name } : identityOf(kind, values);
      Object.assign(body, changedLimits(values, present));
      if (!present && seen?.value?.name !== body.name) seen = seenStream(body.name, null);
      if (present && !seen.value) throw new Error('It no longer exists. To start it anew, declare it in the list.');
      if (seen.value) await harm.check(body);
      await seen.change((condition) => ask('streams', { method: 'POST', body, condition }));
      return `${isDeclared ? 'Saved' : 'Declared'} ${body.name}`;
    },
  });
}

async function readStream(name) {
  return (await orMissing(ask('streams', { query: { name } })))?.streams[0] ?? null;
}

/// The stream or group of this name. `stream` is null for a new one.
export function seenStream(name, stream, advice = 'Confirm again to replace its settings by yours.') {
  const lines = (one) => [
    ...one.filters.map((filter) => `Filter: ${filter}`),
    `Keep for: ${one.keep_for_seconds ? span(one.keep_for_seconds) : 'not set'}`,
    `Size limit: ${one.bytes_max ? bytes(one.bytes_max) : 'not set'}`,
    `Partitions: ${one.partitions}`,
    ...(one.kind === 'group' ? [`Deliveries: ${one.deliveries_max}`, `In flight: ${one.in_flight_max}`] : []),
  ];
  const hidden = 'It was declared anew, or a setting has changed that this page does not show.';
  return new Seen(stream, { read: () => readStream(name), lines, advice, hidden });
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

function lossByDeletion(one) {
  const messages = counted(one.messages, 'stored message');
  const ofGroup =
    `, ${one.backlog} of them unfinished, and ${counted(one.dead_letters, 'dead letter')}. ` +
    'A group with persistent members starts again, empty';
  const text = `This deletes ${messages}${one.kind === 'group' ? ofGroup : ''}.${uncounted(one)} It cannot be undone.`;
  return { numbers: storedIn(one), text };
}

/// Deletes a stream or group after a confirmation that says how many messages it has now.
export async function deleteStream(name) {
  const [one] = (await ask('streams', { query: { name } })).streams;
  const harm = await Harm.shown(async () => lossByDeletion((await readStream(name)) ?? one));
  const seen = seenStream(name, one, 'Confirm again to delete it as it is now.');
  const isDeleted = await dialog({
    title: `Delete ${name}?`,
    content: harm.element,
    verb: `Delete the ${one.kind}`,
    danger: true,
    async submit() {
      await harm.check();
      await seen.change((condition) => ask('streams', { method: 'DELETE', query: { name }, condition }));
      return `Deleted ${name}`;
    },
  });
  if (isDeleted) location.hash = '#/streams';
}
