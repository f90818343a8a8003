// A card with the messages that a stream or group stores. It reads them only on request.

import { h, show } from './dom.js';
import { bytes, exactTime } from './format.js';
import { List } from './list.js';
import { preview, readMessage, showMessage, topicButton } from './message.js';
import { searchOptions } from './search.js';
import { button, card, empty, hint, pill, publisherLink } from './widgets.js';

const COLUMNS = [
  ['Payload', preview, 'wide'],
  ['Publisher', (one) => publisherLink(one.publisher), 'text'],
  ['Stored', (one) => [exactTime(one.stored_at_ms), one.is_finished && [' ', pill('good', 'done')]], 'soft'],
  ['Size', (one) => bytes(one.bytes), 'num'],
];

export function storedMessageCard(name) {
  const open = () => {
    const list = new List({
      ...searchOptions('streams/messages', name, h('h2', { class: 'grow' }, 'Stored messages'), hint('newest first')),
      limit: 20,
      columns: [['Topic', (one) => topicButton(one.topic, () => openMessage(name, one.id)), 'text'], ...COLUMNS],
      nothing: (isSearch) => empty(isSearch ? 'No stored message matches' : 'No stored messages'),
    });
    show(element, list.element);
  };
  const text = h('div', { class: 'body soft' }, 'Search them by topic, publisher and time. Looking does not finish them.');
  const element = h('div', {}, card('Stored messages', button('Show messages', open), text));
  return element;
}

async function openMessage(name, id) {
  return showMessage('Stored message', await readMessage('streams/messages', { name, id }));
}
