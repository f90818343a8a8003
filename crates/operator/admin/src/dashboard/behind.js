// The clients that are furthest behind: the longest queues, and the slowest subscribers.

import { ask } from './api.js';
import { statePill } from './client.js';
import { h, update } from './dom.js';
import { bytes, span, whole } from './format.js';
import { onLive } from './live.js';
import { body, card, clientLink, hint, table } from './widgets.js';

const SHOWN = 5;
/// The ranking reads every session, so it is requested less often than the overview.
const INTERVAL_MS = 10_000;
const CLIENT_COLUMN = ['Client', (client) => clientLink(client.client_id), 'text'];
const QUEUE_COLUMNS = [
  CLIENT_COLUMN,
  ['State', statePill, 'side-cell'],
  ['Offline for', (client) => !client.connected && span(client.last_disconnect?.ago_s), 'soft'],
  ['Queued', (client) => `${whole(client.queued_messages)} (${bytes(client.queued_bytes)})`, 'num'],
];
const SUBSCRIBER_COLUMNS = [
  CLIENT_COLUMN,
  ['Node', (client) => client.node, 'soft'],
  ['In flight', (client) => whole(client.in_flight), 'num'],
  ['Waiting', (client) => bytes(client.waiting_bytes), 'num side-cell'],
];

/// Shows both rankings in `element` while any client is behind. Returns a function that stops it.
export function showBehind(element) {
  let askedAt = 0;
  return onLive(async ({ error }) => {
    if (error || Date.now() - askedAt < INTERVAL_MS) return;
    askedAt = Date.now();
    const behind = await ask('behind', { query: { limit: SHOWN } }).catch(() => null);
    if (behind) update(element, rankings(behind));
  });
}

function rankings({ queues, subscribers, covers, notes }) {
  const ranking = (title, columns, items, isComplete) =>
    card(title, !isComplete && hint('incomplete'), items.length ? table(columns, items) : body(hint('None')));
  return (
    queues.length + subscribers.length > 0 &&
    h(
      'div',
      { class: 'half even' },
      ranking('Longest queues', QUEUE_COLUMNS, queues, covers.shards === covers.of),
      ranking('Slowest subscribers', SUBSCRIBER_COLUMNS, subscribers, !notes.length),
    )
  );
}
