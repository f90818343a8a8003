// Page of one client: session, connection, story, subscriptions, queued messages and refusals.

import { ask, newestOnly, pathName } from './api.js';
import { addBan, liftBan } from './bans.js';
import { dialog } from './dialog.js';
import { h, icon, update } from './dom.js';
import { bytes, counted, dateAndTime, expiry, span, whole } from './format.js';
import { Harm } from './harm.js';
import { isOperator, mayWrite, nodeLink, onLive, refresh } from './live.js';
import { queueCard } from './queue.js';
import { refusalCard } from './refusals.js';
import { SUBSCRIPTION_COLUMNS } from './routes.js';
import { orMissing } from './seen.js';
import { endText, storyCards } from './story.js';
import { traceCard } from './trace.js';
import {
  banner,
  body,
  button,
  card,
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
} from './widgets.js';

export function clientPage(page, id) {
  const path = `clients/${pathName(id)}`;
  const [state, actions, trace] = [h('span'), h('div', { class: 'row' }), traceCard(id)];
  /** @type {any[]} */
  const sections = Array.from({ length: 4 }, () => h('div', { class: 'optional' }));
  const [story, queue] = [storyCards(id), queueCard(id)];
  page.append(
    h('a', { href: '#/clients', class: 'back small' }, icon('back'), 'All clients'),
    heading(mono(id), state, actions),
    ...sections.toSpliced(2, 0, story.element),
    isOperator() ? trace.element : '',
    queue.element,
  );
  let identity = { client: id };
  const newest = newestOnly();

  async function load() {
    const answers = await newest(readClient(path, id));
    if (!answers) return;
    const [client, refusals, bans] = answers;
    const { session, connection, error } = client;
    story.load(`${session?.epoch} ${session?.connected}`);
    const refusedAt = refusals.find((one) => one.address)?.address;
    const address = connection?.address.replace(/^\[|\]?:\d+$/g, '') ?? refusedAt;
    identity = { client: id, user: session?.user, address };
    const ban = bans.find(({ kind, value }) => kind === 'client' && value === id);
    const content = [
      ban && banNotice(ban),
      error ? unavailable(error) : summary(client),
      refusalCard(refusals, id),
      session && subscriptionCard(client),
    ];
    sections.forEach((section, index) => update(section, content[index]));
    queue.set(session);
    update(state, session && statePill(session));
    update(
      actions,
      mayWrite() && [
        session?.connected && button('Disconnect', () => disconnect(path)),
        session && button('Delete session', () => deleteSession(path), 'danger'),
        session && button('Retire', () => retire(path, session), 'danger'),
        ban && button('Lift ban', () => liftBan(ban).then(refresh)),
        !ban && isOperator() && button('Ban', () => addBan(identity).then(refresh), 'danger'),
      ],
    );
  }

  const stopLoading = onLive(({ error }) => error || load());
  return () => {
    stopLoading();
    trace.stop();
  };
}

/// Resolves to the client, its refusals, and the bans that contain its id.
function readClient(path, id) {
  const itemsOf = (list, query) =>
    ask(list, { query }).then(
      ({ items }) => items,
      () => [],
    );
  return Promise.all([
    ask(path).catch((error) => ({ error })),
    itemsOf('refusals', { client: id, limit: 20 }),
    isOperator() ? itemsOf('bans', { filter: id }) : [],
  ]);
}

export function statePill({ connected, expires_in_s, is_last_known }) {
  if (is_last_known) return pill('outline', `last known: ${connected ? 'connected' : 'offline'}`);
  if (connected) return pill('good', 'connected');
  return h('span', { class: 'pill', title: `The session expires ${expiry(expires_in_s)}` }, 'offline');
}

export function userLink(user) {
  return user ? link(user, 'clients', { user }) : h('span', { class: 'faint' }, 'anonymous');
}

function disconnect(path) {
  return dialog({
    title: 'Disconnect this client?',
    text: 'This closes its connection. A persistent session is kept, and the client may reconnect at once.',
    verb: 'Disconnect',
    danger: true,
    submit: () => ask(`${path}/disconnect`, { method: 'POST' }).then(() => 'Disconnected'),
  }).then(refresh);
}

/// The queue that ends with a session.
function queueHarm(path) {
  return Harm.shown(async () => {
    const queued = (await orMissing(ask(path)))?.session.queued_messages ?? 0;
    return { numbers: { queued }, text: `This deletes ${counted(queued, 'queued message')}. It cannot be undone.` };
  });
}

async function deleteSession(path) {
  const harm = await queueHarm(path);
  return dialog({
    title: 'Delete this session?',
    text: 'The client is disconnected, and loses its subscriptions.',
    content: harm.element,
    verb: 'Delete session',
    danger: true,
    async submit() {
      await harm.check();
      await ask(`${path}/disconnect`, { method: 'POST', query: { session: 'end' } });
      return 'Session deleted';
    },
  }).then(refresh);
}

async function retire(path, { user }) {
  const harm = await queueHarm(path);
  const removal = h('input', { type: 'checkbox', name: 'remove', checked: true });
  return dialog({
    title: 'Retire this device?',
    text: 'This cancels its timers, and deletes its session. Its will is not published.',
    content: [
      harm.element,
      user && h('label', { class: 'check w6' }, removal, `Remove the user ${user}`),
      field('Delete retained messages', 'w6', input('retained'), 'A topic filter. Empty: none.'),
    ],
    verb: 'Retire',
    danger: true,
    async submit({ remove, retained }) {
      await harm.check();
      const parts = { keep_user: !remove, retained: retained ? [retained] : [] };
      const { notes } = await ask(`${path}/retire`, { method: 'POST', body: parts });
      return ['Retired.', ...notes].join(' ');
    },
  }).then(refresh);
}

function lastDisconnect(last) {
  return [endText(last), h('div', {}, hint(`${dateAndTime(last.at_ms)}, ${span(last.ago_s)} ago`))];
}

function banNotice({ value, reason, expires_in_s }) {
  const length = expires_in_s === null ? 'permanently' : `for another ${span(expires_in_s)}`;
  return banner(
    'bad',
    h('strong', {}, `This client is banned ${length}`),
    h('p', {}, reason),
    link('Show the ban', 'bans', { filter: value }),
  );
}

function unavailable(error) {
  if (error.status !== 404) return banner('bad', error.message);
  return h(
    'section',
    { class: 'card' },
    empty('No session', 'This client is not connected, and has no persistent session.', 'clients'),
  );
}

function summary({ session, connection, will, certificate }) {
  const stored = facts({
    User: userLink(session.user),
    Persistent: session.persistent ? 'yes' : 'no, ends with the connection',
    Expires: !session.connected && expiry(session.expires_in_s),
    'Last disconnect': session.last_disconnect && lastDisconnect(session.last_disconnect),
    Queued: `${counted(session.queued_messages, 'message')} (${bytes(session.queued_bytes)})`,
    Will: will && willSummary(will),
    Shard: session.shard,
    Epoch: mono(session.epoch),
  });
  const connected =
    session.connected &&
    facts({
      Node: [
        (isOperator() ? nodeLink(session.node_id, `clients/${encodeURIComponent(session.client_id)}`) : session.node),
        !connection && hint(' sent no details'),
      ],
      ...(connection && {
        Address: connection.address,
        Protocol: `${connection.protocol}, listener ${connection.listener}`,
        'Keep alive': connection.keep_alive_s ? `${connection.keep_alive_s} s` : 'off',
        'Connected for': span(connection.connected_for_s),
        'In flight': whole(connection.in_flight),
      }),
      ...(certificate && certificateFacts(certificate)),
      ...(connection?.traffic && trafficFacts(connection.traffic)),
    });
  return h(
    'div',
    { class: 'half even' },
    card('Session', null, body(stored)),
    card(
      'Connection',
      null,
      connected
        ? body(connected)
        : empty('Offline', 'Messages with QoS 1 and 2 are queued for this client.', 'clients'),
    ),
  );
}

function willSummary(will) {
  const details = [
    `QoS ${will.qos}`,
    bytes(will.bytes),
    will.retain && 'retained',
    will.delay_s > 0 && `delay ${span(will.delay_s)}`,
    will.grace_s > 0 && `grace ${span(will.grace_s)}`,
    will.due_in_s !== null && `due in ${span(will.due_in_s)}`,
  ];
  return [mono(will.topic), h('div', {}, hint(details.filter(Boolean).join(', ')))];
}

function certificateFacts({ common_names, dns, emails, uris, fingerprint }) {
  return {
    Certificate: common_names.join(', '),
    'Alternative names': [...dns, ...emails, ...uris].join(', '),
    Fingerprint: fingerprint && mono(fingerprint),
  };
}

function trafficFacts(traffic) {
  const ago = (seconds) => (seconds === null ? 'none on this connection' : `${span(seconds)} ago`);
  return {
    'From the client': `${counted(traffic.messages_received, 'message')}, ${bytes(traffic.bytes_received)}`,
    'To the client': `${counted(traffic.messages_sent, 'message')}, ${bytes(traffic.bytes_sent)}`,
    'Last packet': ago(traffic.last_packet_ago_s),
    'Last publish': ago(traffic.last_publish_ago_s),
  };
}

function subscriptionCard({ subscriptions, notes }) {
  return card(
    'Subscriptions',
    hint(whole(subscriptions.length)),
    subscriptions.length ? table(SUBSCRIPTION_COLUMNS, subscriptions) : body(hint('None')),
    notes.map((note) => body(banner('warn', prose(note)))),
  );
}
