// Page of retained messages: list, show and delete.

import { ask } from './api.js';
import { dialog } from './dialog.js';
import { h, show } from './dom.js';
import { bytes, expiry } from './format.js';
import { List } from './list.js';
import { mayWrite } from './live.js';
import {
  button,
  card,
  clientLink,
  empty,
  facts,
  heading,
  mono,
  pill,
  reporting,
  searchField,
} from './widgets.js';

export function retained(page, query) {
  const placeholder = h(
    'section',
    { class: 'card placeholder' },
    empty('Choose a message', 'Its complete payload is shown here.', 'retained'),
  );
  const side = h('div', { class: 'stack sticky' }, placeholder);
  const list = new List({
    path: 'retained',
    controls: searchField('Topic filter, such as fleet/#', query.filter),
    columns: [
      [
        'Topic',
        ({ topic }) => h('button', { class: 'link mono', onclick: reporting(() => open(topic)) }, topic),
        'text',
      ],
      [
        'Message',
        ({ encoding, payload }) =>
          h('span', { class: 'clip mono soft' }, encoding === 'utf8' ? payload : 'binary'),
        'wide',
      ],
      ['Size', (message) => bytes(message.bytes), 'num side-cell'],
    ],
    nothing: (isSearch) =>
      empty(
        'No retained messages',
        isSearch ? 'No topic matches this filter.' : 'Messages with the RETAIN flag appear here.',
        'retained',
      ),
  });

  async function open(topic) {
    const message = await ask('retained/message', { query: { topic } });
    show(
      side,
      messageCard(message, async () => {
        if (!(await deleteMessage(topic))) return;
        show(side, placeholder);
        list.reload();
      }),
    );
    side.scrollIntoView({ behavior: 'smooth', block: 'nearest' });
  }

  page.append(
    heading('Retained messages', 'The last retained message of each topic in the cluster.'),
    h('div', { class: 'two' }, list.element, side),
  );
}

function messageCard(message, remove) {
  return card(
    mono(message.topic),
    pill('info', `QoS ${message.qos}`),
    h(
      'div',
      { class: 'body stack' },
      h('pre', {}, message.encoding === 'utf8' ? pretty(message.payload) : message.payload),
      facts({
        Size: bytes(message.bytes),
        Publisher: message.publisher && clientLink(message.publisher),
        Expires: expiry(message.expires_in_s),
        Shard: message.shard,
      }),
      mayWrite() && h('div', { class: 'row' }, button('Delete', remove, 'danger')),
    ),
  );
}

function deleteMessage(topic) {
  return dialog({
    title: 'Delete this retained message?',
    text: `This deletes the retained message of ${topic} on all nodes. Subscribers are not notified.`,
    verb: 'Delete',
    danger: true,
    submit: () => ask('retained/message', { method: 'DELETE', query: { topic } }).then(() => 'Deleted'),
  });
}

function pretty(text) {
  if (!/^\s*[[{]/.test(text)) return text;
  try {
    return JSON.stringify(JSON.parse(text), null, 2);
  } catch {
    return text;
  }
}
