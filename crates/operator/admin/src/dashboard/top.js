// Page of traffic: the publishers, topics and receivers with the most messages or bytes.

import { ask, newestOnly, queryString } from './api.js';
import { h, update } from './dom.js';
import { bytes, counted, span, whole } from './format.js';
import { onLive } from './live.js';
import { banner, card, clientLink, empty, heading, hint, mono, publisherLink, table, tabs } from './widgets.js';

const SHOWN = 10;
const MEASURES = [
  ['messages', 'By messages'],
  ['bytes', 'By bytes'],
];
const PERIODS = ['1', '5', '15'].map((minutes) => [minutes, `${minutes} min`]);

export function top(page, { by = 'messages', minutes = '5' }) {
  const query = { by, minutes };
  const [period, rankings] = [h('span'), h('div', { class: 'stack' })];
  const newest = newestOnly();
  const choice = (key, options) =>
    tabs(options, query[key], (chosen) => {
      query[key] = chosen;
      history.replaceState(null, '', `#/top${queryString(query)}`);
      load();
    });
  page.append(heading('Traffic', period, choice('by', MEASURES), choice('minutes', PERIODS)), rankings);

  async function load() {
    const found = await newest(ask('top', { query: { ...query, limit: SHOWN } }).catch((error) => ({ error })));
    if (!found) return;
    if (found.error) return update(rankings, banner('bad', found.error.message));
    update(period, `Payloads of the last ${span(found.period_s)}. The numbers of a busy cluster are estimates.`);
    update(
      rankings,
      found.notes.map((note) => banner('warn', note)),
      rankingCard('Publishers', 'Client', publisherLink, found.publishers, query.by),
      rankingCard('Topics', 'Topic', mono, found.topics, query.by),
      rankingCard('Receivers', 'Client', clientLink, found.receivers, query.by),
    );
  }

  return onLive(({ error }) => error || load());
}

function rankingCard(title, nameTitle, nameOf, ranking, by) {
  const columns = [
    [nameTitle, (one) => nameOf(one.name), 'text'],
    ['Share', (one) => share(one[by] / Math.max(ranking[by], 1)), 'side-cell name'],
    ['Messages', (one) => whole(one.messages), 'num name'],
    ['Bytes', (one) => bytes(one.bytes), 'num name'],
  ];
  return card(
    title,
    hint(`${counted(ranking.messages, 'message')}, ${bytes(ranking.bytes)}`),
    ranking.items.length ? table(columns, ranking.items) : empty('No messages', null, 'top'),
  );
}

function share(part) {
  const percent = Math.round(100 * part);
  const bar = h('i', { style: { width: `${percent}%`, background: 'var(--accent)' } });
  return h('span', { class: 'usage' }, h('span', { class: 'meter' }, bar), `${percent} %`);
}
