// Page of streams and of the groups of shared subscriptions: all of them, or one in detail.

import { ask } from './api.js';
import { declare, deleteStream, rewind } from './declare.js';
import { h, icon, update } from './dom.js';
import { bytes, counted, short, span, whole } from './format.js';
import { HOUR_MS, loadHistory, period } from './history.js';
import { deadLetterCard } from './letters.js';
import { isOperator, mayWrite, onLive, refresh } from './live.js';
import { plot } from './plot.js';
import { storedMessageCard } from './stored.js';
import {
  banner,
  body,
  button,
  card,
  clientLink,
  empty,
  facts,
  heading,
  hint,
  link,
  mono,
  pill,
  prose,
  searchField,
  table,
} from './widgets.js';

/// The backlog of an integration is a group whose name starts with this.
export const INTEGRATION_PREFIX = '$integration/';
/// Rows of a table. The search finds the others.
const ROWS_MAX = 100;
const NAME = ['Name', (one) => [streamLink(one.name), incomplete(one)], 'text', (one) => one.name];
const OLDEST = ['Oldest', (one) => span(one.oldest_age_seconds), 'num', (one) => one.oldest_age_seconds ?? 0];
const APPENDED = ['In/s', (one) => short(one.appended_per_second), 'num', (one) => one.appended_per_second];
const SIZE = ['Size', (one) => bytes(one.bytes), 'num', (one) => one.bytes];
const GROUP_COLUMNS = [
  NAME,
  ['Backlog', (one) => known(one, whole(one.backlog)), 'num', (one) => one.backlog],
  OLDEST,
  APPENDED,
  ['Done/s', (one) => short(one.finished_per_second), 'num', (one) => one.finished_per_second],
  ['Members', (one) => !isIntegration(one.name) && whole(one.members.length), 'num', (one) => one.members.length],
  ['Dead letters', deadLetterCount, 'num', (one) => one.dead_letters],
  SIZE,
];
const STREAM_COLUMNS = [
  NAME,
  ['Filters', (one) => filterList(one.filters), 'text wide'],
  ['Messages', (one) => known(one, whole(one.messages)), 'num', (one) => one.messages],
  OLDEST,
  APPENDED,
  SIZE,
];
const MEMBER_COLUMNS = [
  ['Client', (member) => clientLink(member.client_id), 'text'],
  ['Oldest', (member) => span(member.oldest_unfinished_seconds), 'num'],
  ['Done/s', (member) => short(member.finished_per_second ?? 0), 'num'],
  ['Unfinished', (member) => whole(member.unfinished), 'num'],
  ['Declined', (member) => whole(member.declined ?? 0), 'num'],
];

export function streams(page, query) {
  if (!query.name) return listPage(page, query);
  if (isIntegration(query.name)) return location.replace(streamLink(query.name, query.publisher).href);
  return streamPage(page, query.name);
}

function lastMember(letter) {
  return h('span', {}, clientLink(letter.member), letter.answer ? ` ${letter.answer}` : '');
}

function isIntegration(name) {
  return name.startsWith(INTEGRATION_PREFIX);
}

function streamLink(name, publisher) {
  return isIntegration(name)
    ? link(mono(name), 'integrations', { name: name.slice(INTEGRATION_PREFIX.length), publisher })
    : link(mono(name), 'streams', { name });
}

function listPage(page, query) {
  const [notice, groups, others] = [h('div', { class: 'optional' }), h('div'), h('div')];
  const chart = backlogCard('Backlog of all groups', (sample) => sample.backlog ?? undefined);
  const search = searchField('Part of a name', query.filter);
  const field = search.querySelector('input');
  const declaring = (kind) => mayWrite() && button(`Declare a ${kind}`, () => declare(kind).then(refresh));
  let known = null;
  chart.element.hidden = !isOperator();
  page.append(
    heading('Streams', 'Backlogs of shared subscriptions, and streams that clients can replay.', search),
    notice,
    chart.element,
    card('Worker groups', declaring('group'), groups),
    card('Streams', declaring('stream'), others),
  );

  function draw() {
    if (!known) return;
    const text = field.value.trim();
    const found = (kind) => known.filter((one) => one.kind === kind && one.name.toUpperCase().includes(text.toUpperCase()));
    const noGroups = text
      ? empty('No group matches', null, 'search')
      : empty('No groups', prose('A persistent session starts one: `$share/NAME/FILTER`, QoS 1.'), 'streams');
    const noStreams = text
      ? empty('No stream matches', null, 'search')
      : empty('No streams', prose('Add one with `flotilla ctl streams declare`.'), 'streams');
    const largestFirst = found('group').sort((a, b) => b.backlog - a.backlog);
    update(groups, rows(GROUP_COLUMNS, largestFirst, noGroups));
    update(others, rows(STREAM_COLUMNS, found('stream'), noStreams));
  }

  field.addEventListener('input', () => {
    history.replaceState(null, '', link('', 'streams', { filter: field.value.trim() }).hash);
    draw();
  });
  return watch('streams', {}, chart, ({ streams: all, error }) => {
    update(notice, error && banner('bad', 'Cannot load the streams: ', prose(error.message)));
    known = all ?? known;
    draw();
  });
}

function streamPage(page, name) {
  const [state, details] = [h('span'), h('div', { class: 'stack' })];
  const [notice, tiles] = [h('div', { class: 'optional' }), h('div', { class: 'tiles optional' })];
  const chart = backlogCard('Backlog', (sample) => backlogIn(sample, name));
  const deadLetters = deadLetterCard(name, ['Last member', lastMember], () =>
    ask('streams', { query: { name } }).then(({ streams }) => streams[0]),
  );
  const actions = h('div', { class: 'row' });
  let latest;
  chart.element.hidden = true;
  page.append(
    h('a', { href: '#/streams', class: 'back small' }, icon('back'), 'All streams'),
    heading(mono(name), state, actions),
    notice,
    tiles,
    chart.element,
    details,
    deadLetters.element,
    storedMessageCard(name),
  );
  return watch('streams', { name }, chart, ({ streams: [one] = [], error }) => {
    update(notice, error ? banner('bad', error.message) : [incompleteBanner(one), configBanner(one)]);
    // After another failure, the last numbers stay.
    if (!one && error?.status !== 404) return;
    chart.element.hidden = one?.kind !== 'group' || !isOperator();
    deadLetters.setCount(one?.dead_letters);
    latest = one;
    const buttons = one && [
      button(one.is_declared ? 'Change limits' : 'Declare', () => declare(one.kind, latest).then(refresh)),
      one.kind === 'group' && button('Rewind', () => rewind(name).then(refresh)),
      button('Delete', () => deleteStream(name), 'danger'),
    ];
    update(actions, mayWrite() && buttons);
    update(state, one && description(one));
    update(tiles, one && tilesOf(one));
    update(details, one && detailCards(one));
  });
}

/// Requests `path` with each overview, one request at a time, and the history if there is a chart.
/// Returns a function that ends this.
export function watch(path, query, chart, tell) {
  let requesting = false;
  return onLive(async () => {
    if (requesting) return;
    requesting = true;
    // The frame reports a node that does not respond; the chart keeps its last samples.
    const drawn = chart && isOperator() && loadHistory().then(chart.draw, chart.draw);
    const [response] = await Promise.all([ask(path, { query }).catch((error) => ({ error })), drawn]);
    requesting = false;
    tell(response);
  });
}

export function backlogCard(title, value) {
  const lines = [{ name: 'backlog', colour: 'var(--node-1)', value }];
  const own = new URLSearchParams(location.hash.split('?')[1]).get('name');
  const subjectOf = ({ page_url: url }) => new URLSearchParams(url?.split('?')[1]).get('name');
  const concerns = (incident) =>
    /^(backlog_|integration_(blocked|retrying|unconfigured))/.test(incident.name) &&
    (!own || [own, INTEGRATION_PREFIX + own].includes(subjectOf(incident)));
  const chart = plot({ title, lines, concerns });
  return {
    element: card(title, hint('unfinished messages, last hour'), body(chart.element)),
    draw: () => chart.set(period(HOUR_MS)),
  };
}

/// A sample names only the largest backlogs. Another one is empty if those add up to the total,
/// and otherwise unknown.
export function backlogIn({ backlog, backlogs = {} }, name) {
  if (Object.hasOwn(backlogs, name)) return backlogs[name];
  return Object.values(backlogs).reduce((sum, one) => sum + one, 0) === backlog ? 0 : undefined;
}

function rows(columns, items, nothing) {
  if (!items.length) return nothing;
  return [
    table(columns, items, { rowsMax: ROWS_MAX }),
    items.length > ROWS_MAX &&
      h('div', { class: 'foot-note' }, `${ROWS_MAX} of ${whole(items.length)} shown.`),
  ];
}

export function incomplete({ is_complete }) {
  return !is_complete && [' ', pill('warn', 'incomplete')];
}

/// A count as far as it is known. Silent partitions may have more.
function known({ is_complete }, count) {
  if (is_complete) return count;
  return String(count) === '0' ? 'unknown' : `≥ ${count}`;
}

export function incompleteBanner({ is_complete }) {
  return !is_complete && banner('warn', 'Some partitions did not respond: their messages are not counted.');
}

function configBanner({ config_differences: differences = [] }) {
  const line = ({ key, cluster, file }) =>
    h('p', {}, mono(key), ` is ${cluster} in the cluster, but ${file} in the file.`);
  const title = h('strong', {}, 'The configuration file of this node has other settings');
  return differences.length > 0 && banner('warn', title, differences.map(line));
}

export function deadLetterCount({ dead_letters }) {
  return dead_letters ? pill('warn', whole(dead_letters)) : 0;
}

function filterList(filters) {
  return filters.map((filter, index) => [index > 0 && ', ', mono(filter)]);
}

function description({ kind, is_declared }) {
  if (kind === 'stream') return 'Declared stream';
  return is_declared
    ? 'Declared group: it collects without members'
    : 'Automatic group: it ends with its last member';
}

export function tilesOf(one) {
  return tileTexts(one).map(tile);
}

/// Label, value and note of each tile.
/** @returns {any[]} */
function tileTexts(one) {
  const rate = (label, value, total) => [
    label,
    [short(value), h('small', {}, '/s')],
    `${whole(total)} in total`,
  ];
  const appended = rate('Messages in', one.appended_per_second, one.appended_total);
  const oldest = (note) => ['Oldest message', span(one.oldest_age_seconds), note];
  if (one.kind === 'stream') {
    const limit = one.bytes_max ? `of ${bytes(one.bytes_max)}` : 'limited by the disk';
    return [
      ['Messages', known(one, short(one.messages)), 'stored'],
      oldest('stored'),
      appended,
      ['Size', bytes(one.bytes), limit],
    ];
  }
  return [
    ['Backlog', known(one, short(one.backlog)), 'unfinished messages'],
    oldest('unfinished'),
    appended,
    rate('Messages done', one.finished_per_second, one.finished_total),
  ];
}

function tile([label, value, note]) {
  return h(
    'section',
    { class: 'card tile figure' },
    h('div', { class: 'label' }, label),
    h('div', { class: 'value' }, value),
    h('div', { class: 'note clip' }, note),
  );
}

function detailCards(one) {
  const settings = card('Details', null, body(facts(storageFacts(one))));
  if (one.kind === 'stream') return settings;
  const age = (member) => member.oldest_unfinished_seconds ?? -1;
  const members = one.members.toSorted((a, b) => age(b) - age(a) || b.unfinished - a.unfinished);
  const nobody = empty('No connected members', 'The backlog waits for the next one.', 'clients');
  return h(
    'div',
    { class: 'half' },
    card(
      'Members',
      hint('oldest unfinished message first'),
      one.suggestion && body(banner('warn', prose(one.suggestion))),
      rows(MEMBER_COLUMNS, members, nobody),
    ),
    settings,
  );
}

export function storageFacts(one) {
  const isGroup = one.kind === 'group';
  const keptFor = one.keep_for_seconds ? span(one.keep_for_seconds) : null;
  const letters = one.dead_letters ? ` and ${counted(one.dead_letters, 'dead letter')}` : '';
  return {
    Filters: one.filters.length > 0 && filterList(one.filters),
    Partitions: `${one.partitions}, by ${one.key === 'topic' ? 'topic' : 'client'}`,
    Stored: `${counted(one.messages, 'message')}${letters} (${bytes(one.bytes)})`,
    'Size limit': one.bytes_max ? bytes(one.bytes_max) : 'only the disk',
    'Kept for': isGroup ? `until finished${keptFor ? `, at least ${keptFor}` : ''}` : (keptFor ?? 'no limit'),
    'In flight': one.in_flight_max > 0 && `at most ${whole(one.in_flight_max)} for each worker`,
    Dropped: whole(one.dropped_total),
    'Dead letters': isGroup && whole(one.dead_letters),
    Deliveries: isGroup && !isIntegration(one.name) && `at most ${one.deliveries_max} of each message`,
  };
}
