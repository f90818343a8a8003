// The story of a client: its last connections, and its dead letters.

import { ask, pathName } from './api.js';
import { h, update } from './dom.js';
import { dateAndTime, exactTime, reasonCode, span } from './format.js';
import { body, card, hint, link, mono, table } from './widgets.js';

/// The story searches dead letters, so it is requested less often than the client.
const INTERVAL_MS = 10_000;
const CONNECTION_COLUMNS = [
  ['Ended', ({ ending }) => exactTime(ending.at_ms)],
  ['How', ({ ending }) => endText(ending), 'text wide'],
  ['Lasted', (one) => one.lasted_s !== null && span(one.lasted_s), 'num'],
  ['Node', (one) => one.node, 'soft'],
  ['Address', (one) => one.address, 'soft'],
  ['User', (one) => one.user, 'soft text'],
];

/// `load(state)` refreshes the cards: at once if the state of the client has changed.
export function storyCards(id) {
  const element = h('div', { class: 'stack optional' });
  let [askedAt, askedFor] = [0, null];
  async function load(state) {
    if (state === askedFor && Date.now() - askedAt < INTERVAL_MS) return;
    [askedAt, askedFor] = [Date.now(), state];
    const story = await ask(`clients/${pathName(id)}/story`).catch(() => null);
    if (story) update(element, connectionCard(story), deadLetterCard(story, id));
  }
  return { element, load };
}

export function endText({ text, reason_code }) {
  return reason_code === null ? text : `${text} (${reasonCode(reason_code)})`;
}

function connectionCard({ connections, since_ms, notes }) {
  return card(
    'Last connections',
    hint(`remembered since ${dateAndTime(since_ms)}`),
    connections.length ? table(CONNECTION_COLUMNS, connections) : body(hint('None has ended in this period.')),
    notes.length > 0 && h('div', { class: 'foot-note' }, notes.join(' ')),
  );
}

function deadLetterCard({ dead_letters: letters }, publisher) {
  const columns = [
    ['Group', ({ group }) => link(mono(group), 'streams', { name: group, publisher }), 'text'],
    ['Topic', ({ topic }) => mono(topic), 'text wide'],
    ['Failed', (letter) => exactTime(letter.failed_at_ms), 'soft'],
    ['Answer', (letter) => letter.answer, 'soft text'],
  ];
  return letters.length > 0 && card('Dead letters', null, table(columns, letters));
}
