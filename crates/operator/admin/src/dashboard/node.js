// Page of the node that served it: state, listeners, certificates, log level and settings.

import { ask } from './api.js';
import { h, show, update } from './dom.js';
import { serviceButtons, serviceNotice, stateOf } from './drain.js';
import { counted, expiry, span, whole } from './format.js';
import { mayWrite, nodeLink, numbersOf, onLive, roleOf } from './live.js';
import { resourcesOf } from './resources.js';
import {
  asOfNow,
  banner,
  body,
  card,
  documentLink,
  empty,
  facts,
  heading,
  hint,
  input,
  link,
  mono,
  pill,
  reporting,
  searchField,
  table,
  tabs,
  toast,
} from './widgets.js';

const LEVELS = ['error', 'warn', 'info', 'debug', 'trace'];
const LISTENER_COLUMNS = [
  ['Name', (one) => one.name],
  ['Protocol', (one) => one.protocol, 'soft'],
  ['Address', (one) => mono(one.address), 'side-cell'],
];
const SETTING_COLUMNS = [
  ['Key', ({ section, key }) => mono([h('span', { class: 'faint' }, `${section}.`), key]), 'text'],
  ['Value', ({ value }) => (value === null ? hint('not set') : mono(value)), 'text wide'],
  ['Source', ({ origin }) => origin, 'soft text'],
];

export function node(page, query) {
  const [title, actions, process, listeners] = [
    h('span', {}, 'Node'),
    h('div', { class: 'row' }),
    body(),
    h('div'),
  ];
  const [members, notice] = [
    h('nav', { class: 'tabs optional', 'aria-label': 'Nodes' }),
    h('div', { class: 'optional' }),
  ];
  page.append(
    heading(title, 'The node that serves this dashboard.', actions),
    members,
    notice,
    h(
      'div',
      { class: 'half even' },
      card('Process', null, process),
      h(
        'div',
        { class: 'stack' },
        card('Listeners', null, listeners),
        card('Log level', null, loaded('log', logForm)),
      ),
    ),
    card('Certificates', null, loaded('certificates', certificateTable)),
    card('Settings', documentLink('Reference', '/docs/configuration'), loaded('config', settings)),
  );
  return onLive(({ overview }) => {
    if (!overview) return;
    const all = overview.cluster.members;
    update(title, overview.node.name);
    update(actions, mayWrite() && serviceButtons(overview));
    update(members, all.length > 1 && all.map((member) => nodeLink(member.node_id)));
    const meant = all.find(({ name }) => name === query.name && name !== overview.node.name);
    const elsewhere = meant && banner('warn', 'This page is about another node. Go on to ', nodeLink(meant.node_id), '.');
    update(notice, elsewhere, serviceNotice(overview.node));
    update(process, processFacts(overview));
    update(listeners, table(LISTENER_COLUMNS, overview.node.listeners));
  });
}

/// An element that shows a response of the API once it has arrived.
function loaded(path, render) {
  const element = h('div');
  ask(path).then(
    (response) => show(element, render(response), h('div', { class: 'foot-note' }, asOfNow())),
    (error) => show(element, body(error.message)),
  );
  return element;
}

function processFacts({ node: own, cluster }) {
  const member = cluster.members.find(({ node_id }) => node_id === own.node_id);
  const numbers = numbersOf(own.node_id);
  return facts({
    State: pill({ ready: 'good', 'not ready': 'bad' }[stateOf(own)] ?? 'warn', stateOf(own)),
    Role: member && roleOf(member),
    Shards: member && `${counted(member.shards_held, 'replica')}, leader of ${member.shards_led}`,
    Connections: numbers && link(whole(numbers.connections), 'clients', { node: own.name }),
    ...resourcesOf(own.node_id),
    Uptime: span(own.uptime_s),
    Version: `${own.version}, ${own.commit}`,
    'Peer address': member?.address && mono(member.address),
    'Node id': mono(own.node_id),
    'Cluster id': mono(cluster.cluster_id || '–'),
  });
}

function logForm({ level }) {
  const field = input('level', {
    value: level,
    'aria-label': 'Log level',
    list: 'levels',
    disabled: !mayWrite(),
  });
  const onsubmit = reporting(async () => {
    await ask('log', { method: 'PUT', body: { level: field.value.trim() } });
    toast(`Log level set to ${field.value.trim()} until the next start`);
  });
  return h(
    'form',
    { class: 'body stack tight', onsubmit },
    h('div', { class: 'joined' }, field, mayWrite() && h('button', { class: 'act' }, 'Set')),
    h(
      'datalist',
      { id: 'levels' },
      LEVELS.map((value) => h('option', { value })),
    ),
    hint('A general level, and optionally levels for modules: info,broker=debug.'),
  );
}

function certificateTable({ items }) {
  if (!items.length)
    return body('No listener of this node uses TLS. ', documentLink('Set up TLS', '/docs/tls'));
  return table(
    [
      ['Used by', (one) => one.used_by],
      ['Subject', (one) => [one.subject, one.problem].filter(Boolean).join(' '), 'soft text'],
      ['File', (one) => mono(one.file), 'soft text wide'],
      ['Expires', certificateState, 'side-cell'],
    ],
    items,
  );
}

function certificateState({ problem, expires_in_s: seconds, expires_soon: soon }) {
  if (problem || seconds < 0) return pill('bad', problem ? 'unusable' : 'expired');
  return pill(soon ? 'warn' : 'good', expiry(seconds));
}

function settings({ items }) {
  const set = items.filter((item) => item.origin !== 'default');
  const [rows, search] = [h('div'), searchField('Part of a key')];
  let chosen = set;
  function draw() {
    const text = search.querySelector('input').value.trim().toLowerCase();
    const matches = ({ section, key }) => `${section}.${key}`.includes(text);
    const [found, all] = [chosen.filter(matches), items.filter(matches)];
    if (found.length) show(rows, table(SETTING_COLUMNS, found));
    else if (all.length)
      show(rows, empty('Only defaults', `“All” shows ${counted(all.length, 'setting')}.`, 'check'));
    else show(rows, empty('No such key', null, 'search'));
  }
  const choice = tabs(
    [
      [set, `Only what was set (${set.length})`],
      [items, `All (${items.length})`],
    ],
    set,
    (list) => {
      chosen = list;
      draw();
    },
  );
  draw();
  return [h('div', { class: 'toolbar', oninput: draw }, choice, search), rows];
}
