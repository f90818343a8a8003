// Page of retained messages: list, show and delete.

import { ask, newestOnly } from './api.js';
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
  hint,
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
  const newest = newestOnly();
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
    const message = await newest(ask('retained/message', { query: { topic } }));
    if (!message) return;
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
      payloadView(message),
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

export function payloadView({ payload, encoding }) {
  if (encoding === 'utf8') return h('pre', {}, pretty(payload));
  return [hint('Binary payload, shown as base64'), h('pre', {}, payload)];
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

/// Indents JSON. Returns the text unchanged if more than its white space would change, as with
/// duplicate keys, or with large numbers in a browser without `JSON.rawJSON`.
function pretty(text) {
  if (!/^\s*[[{]/.test(text)) return text;
  const keepSource = (_, value, context) => (context?.source ? JSON.rawJSON(context.source) : value);
  try {
    const indented = JSON.stringify(JSON.parse(text, keepSource), null, 2);
    return indented.replace(/\s/g, '') === text.replace(/\s/g, '') ? indented : text;
  } catch {
    return text;
  }
}
