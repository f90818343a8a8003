// MQTT console: a client in the browser that connects to the node's WebSocket listener, like any
// other application.

import { ask, pathName } from './api.js';
import { browserUrl, loadListeners } from './connect.js';
import { dialog } from './dialog.js';
import { h, show, update } from './dom.js';
import { live } from './live.js';
import { Client, readable, reason } from './mqtt.js';
import {
  banner,
  card,
  empty,
  field,
  heading,
  hint,
  input,
  pill,
  prose,
  reporting,
  select,
  toast,
} from './widgets.js';

const FEED_MAX = 200;
/// Messages that arrive within this time are drawn together.
const REDRAW_MS = 50;
// Checked by the browser, since the node closes the connection after an invalid topic or filter.
const VALID_TOPIC = { required: true, pattern: '[^+#]+', title: 'A topic cannot contain + or #.' };
const VALID_FILTER = {
  required: true,
  pattern: String.raw`(([^+#\/]*|\+)\/)*([^+#\/]*|\+|#)`,
  title: '+ and # must fill a whole level, and # must be the last one.',
};
// Module state, so that the connection stays open when the user switches pages.
const state = { client: null, connected: false, subscriptions: new Map(), feed: [], received: 0 };
let redraw = () => {};
let redrawTimer = null;

export function tryout(page) {
  const connecting = connectionForm();
  const chips = h('div', { class: 'chips w6 optional' });
  const [subscribing, publishing] = [subscribeForm(chips), publishForm()];
  const [status, feed, tally] = [h('span'), h('div', { class: 'feed' }), hint()];
  const clear = h(
    'button',
    {
      class: 'link small',
      onclick: () => {
        state.feed = [];
        state.received = 0;
        redraw();
      },
    },
    'Clear',
  );
  show(
    page,
    heading('Try it', 'An MQTT 5.0 client in this page. Users, rules and bans apply to it.', status),
    live.overview &&
      !webSocket(live.overview.node.listeners) &&
      banner(
        'warn',
        prose('This node has no WebSocket listener. Add one, or use `flotilla sub` and `flotilla pub`.'),
      ),
    h(
      'div',
      { class: 'half even' },
      h(
        'div',
        { class: 'stack' },
        card('Connection', null, connecting),
        card('Subscribe', null, subscribing),
        card('Publish', null, publishing),
      ),
      card('Messages', h('div', { class: 'row' }, tally, clear), feed),
    ),
  );

  redraw = () => {
    show(
      status,
      state.connected ? pill('good', 'connected') : pill('', state.client ? 'connecting' : 'not connected'),
    );
    update(connecting.querySelector('button'), state.client ? 'Disconnect' : 'Connect');
    for (const one of connecting.querySelectorAll('input')) one.disabled = state.client !== null;
    for (const one of [subscribing, publishing])
      one.querySelector('button.act').toggleAttribute('disabled', !state.connected);
    update(chips, [...state.subscriptions].map(subscriptionChip));
    show(tally, `${state.received} received`);
    drawFeed(feed);
  };
  redraw();
  return () => {
    redraw = () => {};
  };
}

/// Adds new entries and removes old ones. The others stay, so that selected text stays selected.
function drawFeed(feed) {
  const entries = state.feed.map((one) => (one.element ??= entry(one)));
  for (const shown of [...feed.children]) if (!entries.includes(shown)) shown.remove();
  feed.prepend(...entries.filter((one) => one.parentNode !== feed));
  const advice = 'Connect, subscribe to a topic filter, and publish to a matching topic.';
  if (!entries.length) show(feed, empty('Nothing yet', advice, 'console'));
}

function webSocket(listeners) {
  const preferred = location.protocol === 'https:' ? 'wss' : 'ws';
  return (
    listeners.find((one) => one.protocol === preferred) ??
    listeners.find((one) => one.protocol.startsWith('ws'))
  );
}

async function suggestAddress(address) {
  const listener = webSocket(await loadListeners().catch(() => []));
  if (listener) address.value ||= browserUrl(listener);
}

/// A form that passes the values of its fields to `submit`.
function form(submit, ...content) {
  const onsubmit = reporting(() => submit(Object.fromEntries(new FormData(element))));
  const element = h('form', { class: 'body form', onsubmit }, content);
  return element;
}

function connectionForm() {
  const toggle = ({ clean, ...options }) =>
    state.client
      ? state.client.close()
      : open({ ...options, cleanStart: Boolean(clean), expiry: clean ? 0 : 3600 });
  // Kept with the connection, so that it still shows its values after a visit to another page.
  state.form ??= form(
    toggle,
    field('Address', 'w4', input('url', { placeholder: 'ws://host:8083/mqtt', required: true })),
    field(
      'Client id',
      'w2',
      input('clientId', { value: `dashboard-${Math.random().toString(36).slice(2, 8)}` }),
    ),
    field('User name', 'w2', input('username')),
    field('Password', 'w2', input('password', { type: 'password' })),
    h('button', { class: 'act main-act w2' }),
    h(
      'label',
      { class: 'check w6' },
      input('clean', { type: 'checkbox', checked: true }),
      'End the session with the connection',
    ),
  );
  suggestAddress(state.form.elements.url);
  return state.form;
}

function subscribeForm(chips) {
  return form(
    ({ filter, qos }) => subscribe(filter, Number(qos)),
    field('Topic filter', 'w3', input('filter', { value: '#', ...VALID_FILTER })),
    field('QoS', 'w1', levels()),
    h('button', { class: 'act w2' }, 'Subscribe'),
    chips,
  );
}

function publishForm() {
  return form(
    ({ topic, payload, qos, retain }) => publish(topic, payload, Number(qos), Boolean(retain)),
    field('Topic', 'w4', input('topic', { value: 'greetings/hello', ...VALID_TOPIC })),
    field('QoS', 'w2', levels()),
    field(
      'Message',
      'w6',
      h('textarea', { name: 'payload', spellcheck: 'false', value: '{"hello": "fleet"}' }),
    ),
    h('label', { class: 'check w4' }, input('retain', { type: 'checkbox' }), 'Retain'),
    h('button', { class: 'act main-act w2' }, 'Publish'),
  );
}

function subscriptionChip([name, qos]) {
  return h(
    'button',
    { class: 'pill info mono', type: 'button', title: 'Unsubscribe', onclick: () => unsubscribe(name) },
    `${name} · ${qos} ✕`,
  );
}

function levels() {
  return select(
    'qos',
    [0, 1, 2].map((level) => [level, level]),
    1,
  );
}

function note(kind, fields) {
  state.feed.unshift({ kind, time: new Date(), ...fields });
  state.feed.length = Math.min(state.feed.length, FEED_MAX);
  redrawTimer ??= setTimeout(() => {
    redrawTimer = null;
    redraw();
  }, REDRAW_MS);
}

/// The page may only connect to its own host, so it uses its own name for this machine.
function withOwnHost(url) {
  const names = ['localhost', '127.0.0.1'];
  if (names.includes(url.hostname) && names.includes(location.hostname)) url.hostname = location.hostname;
  return url.href;
}

function open(options) {
  const url = URL.parse(options.url.trim());
  if (!['ws:', 'wss:'].includes(url?.protocol) || url.href.includes('#'))
    return note('note', { text: 'A browser needs a WebSocket listener. Write its address as ws://HOST:PORT/mqtt, or with wss.' });
  options.url = withOwnHost(url);
  const isLocal = /^ws:..(localhost|127[.]|\[::1\])/i.test(options.url);
  if (location.protocol === 'https:' && /^ws:/i.test(options.url) && !isLocal)
    return note('note', { text: 'Browsers block ws: on a page with HTTPS. Use a listener with protocol "wss".' });
  state.subscriptions.clear();
  state.client = new Client(options, {
    connected: ({ present, clientId = options.clientId }) => {
      state.connected = true;
      note('note', { text: `Connected as ${clientId}${present ? ', resuming its session' : ''}` });
      if (present) loadSubscriptions(clientId, options.username);
    },
    closed: (why) => {
      state.client = null;
      state.connected = false;
      state.subscriptions.clear();
      note('note', { text: why });
    },
    message: (message) => {
      state.received += 1;
      note('got', message);
    },
  });
  redraw();
}

/// MQTT does not tell a client the subscriptions of its resumed session, but the API does.
async function loadSubscriptions(clientId, user) {
  const { client } = state;
  const prefix = await tenantPrefix(clientId, user).catch(() => '');
  const session = await ask(`clients/${pathName(prefix + clientId)}`).catch(() => null);
  if (client !== state.client) return;
  if (!session?.connection) return note('note', { text: 'The earlier subscriptions of this session cannot be listed' });
  for (const { filter, qos } of session.subscriptions) state.subscriptions.set(localFilter(filter, prefix), `QoS ${qos}`);
  redraw();
}

/// The `TENANT/` that the API puts before this connection's id. Empty without a tenant, or in doubt.
async function tenantPrefix(clientId, user) {
  const { items, next } = await ask('clients', { query: { filter: clientId, user, connected: true } });
  const ids = items.map((one) => one.client_id).filter((id) => id === clientId || id.replace(/^[^/]+\//, '') === clientId);
  return ids.length === 1 && !next ? ids[0].slice(0, -clientId.length) : '';
}

/// A filter as the clients of the tenant with this prefix write it.
function localFilter(filter, prefix) {
  if (!prefix) return filter;
  return filter.replace(/^(\$share\/[^/]+\/)?(?:\$tenant\/)?[^/]+\//, '$1');
}

async function subscribe(name, qos) {
  try {
    const granted = await state.client.subscribe(name, qos);
    state.subscriptions.set(name, `QoS ${granted}`);
    note('note', { text: `Subscribed to ${name} with QoS ${granted}` });
  } catch (error) {
    toast(`${name}: ${error.message}`, true);
  }
}

async function unsubscribe(name) {
  try {
    await state.client.unsubscribe(name);
    state.subscriptions.delete(name);
    redraw();
  } catch (error) {
    toast(error.message, true);
  }
}

async function publish(topic, text, qos, retain) {
  const question = {
    title: 'Delete the retained message?',
    text: `An empty payload with the RETAIN flag deletes the retained message of ${topic}.`,
    verb: 'Delete',
    danger: true,
  };
  if (retain && text === '' && !(await dialog(question))) return;
  const began = performance.now();
  try {
    const code = await state.client.publish(topic, text, qos, retain);
    const took = qos
      ? `acknowledged after ${(performance.now() - began).toFixed(0)} ms${code ? `: ${reason(code)}` : ''}`
      : 'sent';
    note('sent', { topic, payload: new TextEncoder().encode(text), qos, retain, took });
  } catch (error) {
    toast(`${topic}: ${error.message}`, true);
  }
}

function entry(one) {
  const time = h('span', { class: 'faint small num' }, one.time.toLocaleTimeString('en-GB'));
  if (one.kind === 'note')
    return h(
      'div',
      { class: 'msg note' },
      h('div', { class: 'row' }, h('span', { class: 'grow' }, one.text), time),
    );
  const flags = [`QoS ${one.qos}`, one.retain && 'retained', one.took].filter(Boolean).join(' · ');
  return h(
    'div',
    { class: one.kind === 'sent' ? 'msg sent' : 'msg' },
    h('div', { class: 'row' }, h('strong', { class: 'mono grow clip', title: one.topic }, one.topic), time),
    h('div', { class: 'small faint' }, `${one.kind === 'sent' ? 'out' : 'in'} · ${flags}`),
    one.payload.length > 0 && h('pre', {}, readable(one.payload)),
  );
}
