// Page of timers: list, show and cancel.

import { ask } from './api.js';
import { dialog } from './dialog.js';
import { h } from './dom.js';
import { bytes, dateAndTime, span } from './format.js';
import { List } from './list.js';
import { mayWrite } from './live.js';
import { messageView, preview, readMessage, showMessage, topicButton } from './message.js';
import { Seen } from './seen.js';
import { empty, heading, iconButton, mono, publisherLink, searchField } from './widgets.js';

/// A filter without wildcards also finds the topics below it.
const withBranch = (filter) => (/^$|[+#]/.test(filter) ? filter : `${filter.replace(/\/$/, '')}/#`);

export function timers(page, query) {
  const list = new List({
    request: ({ filter }) => ['timers', { filter: withBranch(filter) }],
    controls: searchField('A branch or filter: alarms, +/door/#', query.filter),
    columns: [
      ['Topic', (timer) => topicButton(timer.topic, () => open(timer)), 'text'],
      ['Key', ({ key }) => key, 'soft text'],
      ['Due', (timer) => h('span', { title: dateAndTime(timer.due_at_ms) }, `in ${span(timer.due_in_s)}`)],
      ['Message', preview, 'wide'],
      ['Publisher', (timer) => publisherLink(timer.publisher), 'text'],
      ['Size', (timer) => bytes(timer.bytes), 'num'],
      [
        '',
        (timer) =>
          mayWrite() && iconButton('remove', `Cancel the timer of ${timer.topic}`, () => cancel(timer)),
        'num side-cell',
      ],
    ],
    nothing: (isSearch) =>
      empty(
        'No timers',
        isSearch
          ? 'No topic matches this filter.'
          : 'With mqtt.delayed_messages, messages to $delayed/SECONDS/TOPIC wait here.',
        'timers',
      ),
  });

  async function cancel({ id }) {
    const timer = await readMessage('timers', { id });
    const seen = seenTimer(timer);
    const isDone = await dialog({
      title: 'Cancel this timer?',
      text: 'This message will not be published.',
      content: messageView(timer, details(timer)),
      wide: true,
      verb: 'Discard the message',
      danger: true,
      async submit() {
        await seen.check();
        const { cancelled } = await ask('timers/cancel', { method: 'POST', body: { ids: [id] } });
        return cancelled ? 'Cancelled' : 'The timer was already published or cancelled';
      },
    });
    if (isDone) list.reload();
  }

  page.append(heading('Timers', 'Messages that will be published later, the earliest first.'), list.element);
}

/// A timer with a key keeps its id when it is replaced. It has no tag, so its content stands in.
function seenTimer(timer) {
  const tagged = (one) => ({ ...one, etag: `${one.due_at_ms} ${one.payload}` });
  return new Seen(tagged(timer), {
    read: async () => tagged((await ask('timers', { query: { id: timer.id } })).items[0] ?? timer),
    lines: ({ due_at_ms, payload }) => [`Due: ${dateAndTime(due_at_ms)}`, `Payload: ${payload}`],
    advice: 'Confirm again to cancel the new timer.',
  });
}

async function open({ id }) {
  const timer = await readMessage('timers', { id });
  return showMessage('Timer', timer, details(timer));
}

function details({ key, retain }) {
  return { Key: key && mono(key), Retain: retain && 'yes' };
}
