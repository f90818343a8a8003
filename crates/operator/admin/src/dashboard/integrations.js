// Page of integrations: all of them, or one in detail with its actions.

import { ask } from './api.js';
import { rewind } from './declare.js';
import { dialog } from './dialog.js';
import { h, icon, show, update } from './dom.js';
import { counted, dateAndTime, short, span, whole } from './format.js';
import { Harm, storedIn, uncounted } from './harm.js';
import { deadLetterCard } from './letters.js';
import { mayWrite, refresh } from './live.js';
import { storedMessageCard } from './stored.js';
import {
  INTEGRATION_PREFIX,
  backlogCard,
  backlogIn,
  deadLetterCount,
  incomplete,
  incompleteBanner,
  storageFacts,
  tilesOf,
  watch,
} from './streams.js';
import {
  banner,
  body,
  button,
  card,
  documentLink,
  empty,
  facts,
  field,
  heading,
  hint,
  input,
  link,
  mono,
  pill,
  prose,
  table,
  toast,
} from './widgets.js';

/// Colour and explanation of each state.
const STATES = {
  running: ['good', 'It delivers messages as they arrive.'],
  starting: ['info', 'A node is starting it.'],
  retrying: ['warn', 'The target is away or busy, or a message fails. The backlog is kept and retried.'],
  blocked: [
    'bad',
    'Credentials, address, table or topic are wrong. The backlog is kept until that is fixed.',
  ],
  paused: ['', 'It collects messages, and delivers none until it is resumed.'],
  unconfigured: [
    'warn outline',
    'No node has its section in the configuration. Add the section again, or delete the backlog.',
  ],
  unknown: ['outline', 'A partition of its backlog did not respond, so some messages may be waiting.'],
};
const EXAMPLE = '[integrations.central]\nkind = "mqtt"\nfrom = ["sensors/#"]\nurl = "mqtt://central.example"';
const COLUMNS = [
  ['Name', nameCell, 'text name', (one) => one.name],
  ['State', (one) => h('div', { class: 'chips' }, statePills(one)), 'side-cell'],
  ['Node', (one) => one.node, 'soft'],
  ['Backlog', backlogCell, 'num', backlogOf],
  ['Lag', ({ stream }) => span(stream.oldest_age_seconds), 'num', ({ stream }) => stream.oldest_age_seconds ?? 0],
  ['In/s', ({ stream }) => short(stream.appended_per_second), 'num', ({ stream }) => stream.appended_per_second],
  ['Out/s', (one) => short(rateOf(one)), 'num', rateOf],
  ['Dead letters', ({ stream }) => deadLetterCount(stream), 'num', ({ stream }) => stream.dead_letters],
  ['Last error', (one) => lastError(one, 'clamp'), 'text wide name'],
];

/// The backlog of a consumer waits in Kafka.
function backlogOf({ stream, lag_records }) {
  return stream.backlog + (lag_records ?? 0);
}

function backlogCell(one) {
  return isConsumer(one) && one.lag_records === null ? hint('not known') : whole(backlogOf(one));
}

/// A consumer of Kafka takes no messages from here, so it has nothing to rewind or to try.
function isConsumer({ kind, stream }) {
  return kind === 'kafka' && stream.filters.length === 0;
}

function rateOf({ stream, received_per_second }) {
  return stream.finished_per_second + (received_per_second ?? 0);
}

export function integrations(page, query) {
  return query.name ? integrationPage(page, query.name) : listPage(page);
}

function listPage(page) {
  const notice = h('div', { class: 'stack tight optional' });
  const list = h('section', { class: 'card flush' }, h('div', { class: 'empty' }, 'Loading…'));
  page.append(
    heading('Integrations', 'Bridges, HTTP endpoints, PostgreSQL tables and Kafka topics.'),
    notice,
    list,
  );
  return watch('integrations', {}, null, ({ integrations: all, error }) => {
    if (error) return update(notice, banner('bad', 'Cannot load the integrations: ', prose(error.message)));
    update(notice, all.map(differenceBanner));
    return update(list, all.length ? table(COLUMNS, all) : introduction());
  });
}

function introduction() {
  const text = 'Add a section like this to the configuration, and run `flotilla ctl config reload`, on every node.';
  const element = empty('No integrations', prose(text), 'integrations');
  element.append(h('pre', {}, EXAMPLE), documentLink('Integrations in the manual', '/docs/integrations'));
  return element;
}

function nameCell({ name, kind, target }) {
  return [
    link(mono(name), 'integrations', { name }),
    [' ', hint(kind)],
    h('div', { class: 'small faint clamp', title: target }, target),
  ];
}

function statePills({ state, stream }) {
  const [colour, title] = STATES[state] ?? ['outline'];
  return [h('span', { class: `pill ${colour}`, title }, state), incomplete(stream)];
}

/// The text comes from the target, so backticks in it have no meaning.
function lastError({ last_error: text, last_error_at_ms: time }, classes) {
  return text && [h('div', { class: classes, title: text }, text), hint(dateAndTime(time))];
}

function differenceBanner({ name, differing_nodes: others, node }) {
  if (!others.length) return null;
  return banner(
    'warn',
    ['The section of ', mono(name), ` differs on ${others.join(', ')}. `],
    node && `The one on ${node} is in use. `,
    'Give all nodes the same configuration, and reload it.',
  );
}

function hintBanners(hints = []) {
  return hints.map((text) => banner('warn', 'Hint: ', prose(text)));
}

function integrationPage(page, name) {
  const group = INTEGRATION_PREFIX + name;
  const [state, actions] = [h('span'), h('div', { class: 'row' })];
  const [notice, tiles] = [
    h('div', { class: 'stack tight optional' }),
    h('div', { class: 'tiles optional' }),
  ];
  const [details, trial] = [h('div'), mayWrite() && trialCard(name)];
  const chart = backlogCard('Backlog', (sample) => backlogIn(sample, group));
  const deadLetters = deadLetterCard(group, ['Answer', (letter) => letter.answer], () => readGroup(name));
  const columns = h('div', {}, details, trial);
  const content = h(
    'div',
    { class: 'stack', hidden: true },
    tiles,
    columns,
    deadLetters.element,
    chart.element,
    storedMessageCard(group),
  );
  page.append(
    h('a', { href: '#/integrations', class: 'back small' }, icon('back'), 'All integrations'),
    heading(mono(name), state, actions),
    notice,
    content,
  );
  return watch('integrations', { name }, chart, ({ integrations: [one] = [], error }) => {
    update(
      notice,
      error
        ? banner('bad', error.message)
        : [differenceBanner(one), incompleteBanner(one.stream), ...hintBanners(one.hints)],
    );
    // After another failure, the last numbers stay.
    if (!one && error.status !== 404) return;
    content.hidden = !one;
    const sends = one && !isConsumer(one);
    if (trial) trial.hidden = !sends || one.state === 'unconfigured';
    columns.classList.toggle('half', trial && !trial.hidden);
    chart.element.hidden = !sends;
    deadLetters.setCount(one?.stream.dead_letters);
    update(state, one && [statePills(one), ' ', STATES[one.state]?.[1]]);
    update(actions, one && mayWrite() && actionButtons(one));
    update(tiles, sends && tilesOf(one.stream));
    update(details, one && detailCard(one));
  });
}

function detailCard(one) {
  const known = {
    Kind: one.kind,
    Target: one.target && mono(one.target),
    Node: one.node,
    'Last error': lastError(one),
    'Retried message': one.retried && retriedMessage(one.retried),
    Incoming:
      one.received + one.refused > 0 &&
      `${whole(one.received)} published, ${whole(one.refused)} skipped, since its last start`,
    'Incoming/s': one.received > 0 && short(one.received_per_second),
    'Waiting in Kafka':
      isConsumer(one) && (one.lag_records === null ? 'not known' : counted(one.lag_records, 'record')),
    ...storageFacts(one.stream),
    'Dead letters': whole(one.stream.dead_letters),
  };
  return card('Details', null, body(facts(known)));
}

function retriedMessage({ id, topic, client_id, answer, attempts }) {
  return [
    h('div', {}, mono(topic), ' from ', mono(client_id)),
    h('div', {}, answer),
    hint(`${id}, ${counted(attempts, 'attempt')}`),
  ];
}

/// The handlers take only the name, since unchanged buttons outlive the other data.
function actionButtons(one) {
  const { name, state, retried } = one;
  if (state === 'unconfigured') return button('Delete', () => deleteBacklog(name), 'danger');
  return [
    retried && button('Skip message', () => skip(name).then(refresh)),
    !isConsumer(one) && button('Rewind', () => rewind(INTEGRATION_PREFIX + name, name).then(refresh)),
    state === 'paused'
      ? button('Resume', () => resume(name).then(refresh), 'main-act')
      : button('Pause', () => pause(name).then(refresh)),
  ];
}

async function skip(name) {
  const [{ retried }] = (await ask('integrations', { query: { name } })).integrations;
  if (!retried) return toast('No message is being retried');
  const request = { name, id: retried.id };
  return dialog({
    title: 'Skip this message?',
    text: 'It becomes a dead letter, and the later messages of its publisher go on.',
    content: h('div', { class: 'w6' }, retriedMessage(retried)),
    verb: 'Skip',
    submit: () => ask('integrations/skip', { method: 'POST', body: request }).then(() => 'Skipped'),
  });
}

function pause(name) {
  return dialog({
    title: `Pause ${name}?`,
    text: 'Delivery stops, also across restarts, and the backlog grows. A bridge disconnects.',
    verb: 'Pause',
    submit: () => ask('integrations/pause', { method: 'POST', body: { name } }).then(() => 'Paused'),
  });
}

async function resume(name) {
  await ask('integrations/resume', { method: 'POST', body: { name } });
  toast('Resumed');
}

async function readGroup(name) {
  return (await ask('integrations', { query: { name } })).integrations[0].stream;
}

async function deleteBacklog(name) {
  const harm = await Harm.shown(async () => {
    const stream = await readGroup(name);
    const lost = `${counted(stream.backlog, 'undelivered message')} and ${counted(stream.dead_letters, 'dead letter')}`;
    const text = `This deletes ${lost}.${uncounted(stream)} It cannot be undone.`;
    return { numbers: storedIn(stream), text, stream };
  });
  const isDeleted = await dialog({
    title: `Delete ${name}?`,
    content: harm.element,
    verb: 'Delete',
    danger: true,
    async submit() {
      const { stream } = await harm.check();
      await ask('streams', { method: 'DELETE', query: { name: stream.name } });
      return 'Deleted';
    },
  });
  if (isDeleted) location.hash = '#/integrations';
}

/// A form that sends one message straight to the target, and shows the answer.
function trialCard(name) {
  const answer = h('div', { class: 'stack tight w6 optional', role: 'status' });
  const send = h('button', { class: 'act main-act' }, 'Send');
  const form = h(
    'form',
    { class: 'form', onsubmit },
    field('Topic', 'w4', input('topic', { required: true })),
    field('Client id', 'w2', input('client_id', { value: 'dashboard' })),
    field('Payload', 'w6', h('textarea', { name: 'payload', spellcheck: 'false' })),
    h('div', { class: 'row w6' }, send, hint('The message really arrives at the target.')),
    answer,
  );

  async function onsubmit(event) {
    event.preventDefault();
    send.disabled = true;
    show(answer, hint('Waiting for the target…'));
    const message = { name, ...Object.fromEntries(new FormData(form)) };
    const sent = ask('integrations/try', { method: 'POST', body: message });
    show(answer, await sent.then(trialResult, (error) => banner('bad', error.message)));
    send.disabled = false;
  }

  return card('Try one message', hint("with this node's configuration"), body(form));
}

function trialResult({ id, is_delivered, error, sent, hints }) {
  const answer = is_delivered
    ? h('p', {}, pill('good', 'Delivered'), ' with the id ', mono(id))
    : banner('bad', 'Not delivered: ', error);
  return [answer, ...hintBanners(hints), sent && h('pre', {}, sent)];
}
