// A card with the messages that a stream or group stores. It reads them only on request.

import { dialog } from './dialog.js';
import { h, show } from './dom.js';
import { bytes, exactTime } from './format.js';
import { List } from './list.js';
import { payloadView } from './retained.js';
import { searchOptions } from './search.js';
import { button, card, clientLink, empty, hint, mono, pill } from './widgets.js';

const COLUMNS = [
  ['Topic', (one) => h('button', { class: 'link mono', onclick: () => showMessage(one) }, one.topic), 'text'],
  ['Payload', (one) => h('div', { class: 'clamp' }, preview(one)), 'text wide'],
  ['Publisher', (one) => one.publisher && clientLink(one.publisher), 'text'],
  ['Stored', (one) => [exactTime(one.stored_at_ms), one.is_finished && [' ', pill('good', 'done')]], 'soft'],
  ['Size', (one) => bytes(one.bytes), 'num'],
];

export function storedMessageCard(name) {
  const open = () => {
    const list = new List({
      ...searchOptions('streams/messages', name, h('h2', { class: 'grow' }, 'Stored messages'), hint('newest first')),
      limit: 20,
      columns: COLUMNS,
      nothing: (isSearch) => empty(isSearch ? 'No stored message matches' : 'No stored messages'),
    });
    show(element, list.element);
  };
  const text = h('div', { class: 'body soft' }, 'Search them by topic, publisher and time. Looking does not finish them.');
  const element = h('div', {}, card('Stored messages', button('Show messages', open), text));
  return element;
}

function preview({ payload, encoding }) {
  return encoding === 'utf8' ? mono(payload.slice(0, 200)) : hint('binary');
}

function showMessage(message) {
  const cut = message.truncated && hint(`The beginning of ${bytes(message.bytes)}`);
  const content = h('div', { class: 'stack w6' }, mono(message.topic), payloadView(message), cut);
  return dialog({ title: `Message ${message.id}`, content, wide: true });
}
