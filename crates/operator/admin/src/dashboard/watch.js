// A card that shows the messages of a topic filter as they are published, with their senders.

import { follow } from './api.js';
import { h, show } from './dom.js';
import { clock } from './format.js';
import { preview } from './message.js';
import { button, card, mono, publisherLink, table } from './widgets.js';

/// Maximum number of messages on the page.
const MESSAGES_MAX = 100;
const DRAW_PAUSE_MS = 200;
const IDLE_TEXT = 'Shows each new message with its sender, also those that are not retained.';
const COLUMNS = [
  ['Topic', ({ topic }) => mono(topic), 'text'],
  ['Message', preview, 'wide'],
  ['Publisher', (message) => publisherLink(message.client_id), 'text'],
  ['Time', ({ at_ms }) => clock(at_ms), 'soft side-cell'],
];

/// `filter()` returns the topic filter at the start of a watch.
export function watchCard(filter) {
  const [rows, status] = [h('div', { class: 'feed' }), h('div', { class: 'body soft' }, IDLE_TEXT)];
  const toggle = button('Watch live', () => (running ? running.abort() : run()));
  let [running, timer] = [null, null];

  async function run() {
    const messages = [];
    const query = { filter: filter() };
    running = new AbortController();
    show(toggle, 'Stop');
    show(status, 'Watching ', mono(query.filter), ', newest first.');
    show(rows);
    try {
      await follow('watch', { query, signal: running.signal }, (message) => {
        if (messages.unshift(message) > MESSAGES_MAX) messages.pop();
        timer ??= setTimeout(() => {
          timer = null;
          show(rows, table(COLUMNS, messages));
        }, DRAW_PAUSE_MS);
      });
    } catch (error) {
      if (error.name !== 'AbortError') throw error;
    } finally {
      running = null;
      show(toggle, 'Watch live');
      show(status, 'The watch has ended.');
    }
  }
  return { element: card('Live messages', toggle, status, rows), stop: () => running?.abort() };
}
