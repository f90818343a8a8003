// Page of timers: list and cancel.

import { ask } from './api.js';
import { dialog } from './dialog.js';
import { h } from './dom.js';
import { dateAndTime, span } from './format.js';
import { List } from './list.js';
import { mayWrite } from './live.js';
import { preview } from './watch.js';
import { empty, heading, iconButton, mono, searchField } from './widgets.js';

/// A filter without wildcards also finds the topics below it.
const withBranch = (filter) => (/^$|[+#]/.test(filter) ? filter : `${filter.replace(/\/$/, '')}/#`);

export function timers(page, query) {
  const list = new List({
    request: ({ filter }) => ['timers', { filter: withBranch(filter) }],
    controls: searchField('A branch or filter: alarms, +/door/#', query.filter),
    columns: [
      ['Topic', ({ topic }) => mono(topic), 'text'],
      ['Key', ({ key }) => key, 'soft text'],
      ['Due', (timer) => h('span', { title: dateAndTime(timer.due_at_ms) }, `in ${span(timer.due_in_s)}`)],
      ['Message', preview, 'wide'],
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

  async function cancel({ id, topic }) {
    const isDone = await dialog({
      title: 'Cancel this timer?',
      text: `Its message to ${topic} will not be published.`,
      verb: 'Discard the message',
      danger: true,
      async submit() {
        const { cancelled } = await ask('timers/cancel', { method: 'POST', body: { ids: [id] } });
        return cancelled ? 'Cancelled' : 'The timer was already published or cancelled';
      },
    });
    if (isDone) list.reload();
  }

  page.append(heading('Timers', 'Messages that will be published later, the earliest first.'), list.element);
}
