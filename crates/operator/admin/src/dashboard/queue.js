// A card with the queued messages of a client. Opens them, and cancels commands.

import { ask } from './api.js';
import { dialog } from './dialog.js';
import { h, show, update } from './dom.js';
import { bytes, exactTime, expiry, whole } from './format.js';
import { List } from './list.js';
import { mayWrite } from './live.js';
import { messageView, preview, readMessage, showMessage, topicButton } from './message.js';
import { empty, hint, iconButton, mono, publisherLink } from './widgets.js';

/// A card that exists while the client has queued messages. `set` takes its session, if it has one.
export function queueCard(client) {
  const [element, count] = [h('div', { class: 'optional' }), hint()];
  let isConnected = false;
  return {
    element,
    set(session) {
      isConnected = session?.connected;
      update(count, whole(session?.queued_messages));
      // A list stops its requests when it leaves the page.
      if (!session?.queued_messages) show(element);
      else if (!element.hasChildNodes()) show(element, queueList(client, count, () => isConnected));
    },
  };
}

function queueList(client, count, isConnected) {
  const open = async ({ id }) => {
    const message = await readMessage('queue', { client, id });
    const Cancelling = mayWrite() && obstacle(message, isConnected());
    return showMessage('Queued message', message, { ...details(message), Cancelling });
  };
  const cancelButton = (message) => {
    const reason = obstacle(message, isConnected());
    const cancel = () => cancelCommand(client, message.id).then(list.reload);
    return iconButton('remove', reason || `Cancel the command to ${message.topic}`, cancel, Boolean(reason));
  };
  const note = h('div', { class: 'foot-note optional' });
  const list = new List({
    path: 'queue',
    query: { client },
    controls: [h('h2', { class: 'grow' }, 'Queued messages'), count],
    columns: [
      ['Topic', (message) => topicButton(message.topic, () => open(message)), 'text'],
      ['Message', preview, 'wide'],
      ['Publisher', (message) => publisherLink(message.publisher), 'text'],
      ['Published', (message) => message.published_at_ms && exactTime(message.published_at_ms), 'soft text'],
      ['Size', (message) => bytes(message.bytes), 'num'],
      ['State', deliveryState, 'soft'],
      ['Expires', (message) => expiry(message.expires_in_s), 'soft'],
      ['Delivery', (message) => message.id, 'num soft'],
      mayWrite() && ['', cancelButton, 'side-cell actions'],
    ],
    nothing: () => empty('No queued messages'),
    loaded({ items }) {
      const reasons = new Set(items.map((message) => obstacle(message, isConnected())).filter(Boolean));
      update(note, mayWrite() && [...reasons].join(' '));
    },
  });
  list.element.append(note);
  return list.element;
}

/// The reason why a message cannot be cancelled, if there is one.
function obstacle({ receipt_id, sent_before }, isConnected) {
  if (!receipt_id) return 'A message can be cancelled only if its topic was in mqtt.receipts when it was published.';
  if (isConnected) return 'A command can be cancelled only while its client is offline.';
  return sent_before && 'A command that may have been sent cannot be cancelled.';
}

function details(message) {
  const receipt = message.receipt_id && mono(message.receipt_id);
  return { Id: null, Delivery: message.id, 'Receipt id': receipt, State: deliveryState(message) };
}

function deliveryState({ received, sent_before }) {
  if (received) return 'received, PUBREL pending';
  return sent_before ? 'may have been sent' : 'queued';
}

async function cancelCommand(client, id) {
  const message = await readMessage('queue', { client, id });
  return dialog({
    title: 'Cancel this command?',
    text: [mono(client), ' will not get this message. Other devices still get it.'],
    content: messageView(message, details(message)),
    verb: 'Discard the command',
    danger: true,
    wide: true,
    async submit() {
      const body = { id: message.receipt_id, client_id: client };
      const answer = await ask('commands/cancel', { method: 'POST', body });
      if (answer.cancelled) return 'Cancelled';
      return answer.may_have_been_sent
        ? 'Not cancelled: the command may have been sent'
        : 'Not cancelled: the command has left the queue';
    },
  });
}
