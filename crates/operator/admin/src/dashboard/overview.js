// Overview page: alarms, charts and incidents of the last hour, members and shards.

import { connectCard } from './connect.js';
import { h, icon, update } from './dom.js';
import { bytes, clock, counted, short, span, whole } from './format.js';
import { HOUR_MS, loadHistory, period } from './history.js';
import { live, nodeColour, nodeLink, nodeName, numbersOf, onLive, roleOf } from './live.js';
import { plot, spark } from './plot.js';
import { resourceTable } from './resources.js';
import { body, card, documentLink, facts, heading, hint, link, pill, prose, table, tabs } from './widgets.js';

const gauge = (name, colour, key) => ({ name, colour: `var(--${colour})`, value: (sample) => sample[key] });
const rate = (name, colour, key) => ({ ...gauge(name, colour), value: (sample) => sample.per_second?.[key] });
const CONNECTIONS = gauge('connections', 'third', 'connections');
const RECEIVED = rate('in', 'in', 'messages_received');
const SENT = rate('out', 'out', 'messages_sent');
const QUEUED = gauge('queued', 'node-1', 'queued_messages');
const BACKLOG = { ...gauge('backlogs', 'node-3'), value: (sample) => sample.backlog ?? undefined };
const WAITING = {
  ...QUEUED,
  // A sample that marks a gap has no values.
  value: ({ queued_messages: queued, backlog }) => (queued === undefined ? undefined : queued + (backlog ?? 0)),
};
const named = (pattern) => (incident) => pattern.test(incident.name);
const CHARTS = [
  {
    title: 'Messages per second',
    lines: [RECEIVED, SENT, rate('dropped', 'bad', 'messages_dropped')],
    concerns: named(/^(messages_|slow_consumers|forwarding_congested|acknowledgements_slow|cluster_full|room_tight)/),
  },
  {
    title: 'Clients',
    lines: [CONNECTIONS, gauge('sessions', 'node-6', 'sessions')],
    concerns: named(/^(clients_|node_(draining|stopping|fenced)|memory_short)/),
  },
  {
    title: 'Bytes per second',
    lines: [rate('in', 'in', 'bytes_received'), rate('out', 'out', 'bytes_sent')],
    format: bytes,
    base: 2,
  },
  { title: 'Waiting', lines: [QUEUED, BACKLOG], concerns: named(/^(queues_|backlog_|subscribers_stalled)/) },
  {
    title: 'Memory',
    lines: [gauge('largest node', 'node-5', 'resident_bytes_max')],
    concerns: named(/^memory_short/),
    format: bytes,
    base: 2,
  },
];
const PERIODS = [
  [HOUR_MS / 12, '5 min'],
  [HOUR_MS / 4, '15 min'],
  [HOUR_MS, '1 hour'],
];

let periodMs = HOUR_MS;

export function overview(page) {
  const [subtitle, health] = [h('span'), h('span')];
  const [alarms, welcome] = [h('div', { class: 'optional' }), h('div', { class: 'optional' })];
  const [nodes, shards, totals, incidents] = [h('div'), body(), body(), h('div', { class: 'incidents' })];
  const resources = h('div');
  const suggestions = h('div');
  const [tiles, charts] = [tileRow(), CHARTS.map(plot)];
  const chartCards = CHARTS.map(({ title, lines }, index) =>
    card(title, legend(lines), body(charts[index].element)),
  );
  const periods = tabs(PERIODS, periodMs, (chosen) => {
    periodMs = chosen;
    drawHistory();
  });
  page.append(
    heading('Overview', subtitle, health, periods),
    alarms,
    suggestions,
    welcome,
    tiles.element,
    h('div', { class: 'half' }, chartCards.slice(0, 2)),
    h('div', { class: 'two even' }, card('Nodes', null, nodes), card('Shard leaders', null, shards)),
    card('Resources', null, resources),
    h(
      'div',
      { class: 'two even' },
      card('Incidents', hint('last hour'), incidents),
      card('Totals', null, totals),
    ),
    h('div', { class: 'thirds' }, chartCards.slice(2)),
  );

  function drawHistory() {
    if (!live.overview) return;
    const [data, hour] = [period(periodMs), period(HOUR_MS)];
    for (const chart of [tiles, ...charts]) chart.set(data);
    update(incidents, incidentList(hour));
  }

  return onLive(({ overview: seen, error }) => {
    if (!seen) return;
    update(subtitle, summary(seen));
    update(health, error ? pill('bad', 'No response') : healthPill(seen.alarms));
    update(alarms, seen.alarms.length > 0 && card('Alarms', null, h('div', {}, seen.alarms.map(alarmRow))));
    const advice = (seen.suggestions ?? []).map((text) => h('p', {}, text));
    update(suggestions, advice.length > 0 && card('Suggestions', null, body(advice)));
    // The card stays when its first command connects a client: the second one is still needed.
    if (!welcome.firstChild && seen.node.state === 'ready' && !seen.totals.sessions)
      welcome.append(connectCard());
    update(nodes, nodeTable(seen));
    update(resources, resourceTable(seen));
    update(shards, shardMap(seen));
    update(totals, totalFacts(seen));
    // The frame reports a node that does not respond; the charts keep their last samples.
    loadHistory().then(drawHistory, drawHistory);
  });
}

function legend(lines) {
  return h(
    'div',
    { class: 'legend' },
    lines.map(({ name, colour }) => h('span', {}, h('i', { style: { background: colour } }), name)),
  );
}

function tileRow() {
  const sparks = [CONNECTIONS, RECEIVED, SENT, WAITING].map(spark);
  const texts = sparks.map(() => h('div'));
  function set(data) {
    tileTexts(data.samples.at(-1)).forEach(([label, value, note], index) => {
      update(
        texts[index],
        h('div', { class: 'label' }, label),
        h('div', { class: 'value' }, value),
        h('div', { class: 'note clip' }, note),
      );
      sparks[index].set(data);
    });
  }
  const tiles = sparks.map((line, index) => h('section', { class: 'card tile' }, texts[index], line.element));
  return { element: h('div', { class: 'tiles' }, tiles), set };
}

/// Label, value and note of each tile. Until the second overview, rates are those of `sample`.
function tileTexts(sample) {
  const { totals, nodes } = live.overview;
  const sum = (items, key) => items.reduce((total, item) => total + item[key], 0);
  const rates = Object.values(live.rates);
  const current = (key) => (rates.length ? sum(rates, key) : sample?.per_second?.[key]);
  const perSecond = (key) => [short(current(key)), h('small', {}, '/s')];
  return [
    ['Connections', short(sum(nodes, 'connections')), counted(totals.sessions, 'session')],
    ['Messages in', perSecond('messages_received'), `${bytes(current('bytes_received'))}/s`],
    ['Messages out', perSecond('messages_sent'), `${bytes(current('bytes_sent'))}/s`],
    [
      'Waiting messages',
      short(totals.queued_messages + totals.backlog_messages),
      `${short(totals.queued_messages)} queued, ${short(totals.backlog_messages)} in backlogs`,
    ],
  ];
}

function summary({ cluster, node }) {
  const up = cluster.members.filter((member) => member.state !== 'down' && numbersOf(member.node_id)).length;
  return `${up} of ${counted(cluster.members.length, 'node')} up · seen from ${node.name}`;
}

function healthPill(alarms) {
  if (alarms.some((alarm) => alarm.severity === 'critical')) return pill('bad', 'Needs attention');
  return alarms.length ? pill('warn', 'Warnings') : pill('good', 'Healthy');
}

/** @param {{severity: string, title: string, text, runbook_url?: string, page_url?: string}} alarm */
function alarmRow({ severity, title, text, runbook_url, page_url }) {
  const name = h('strong', {}, title);
  return h(
    'div',
    { class: `alarm ${severity}` },
    icon({ fine: 'check', notice: 'node' }[severity] ?? 'warn'),
    h(
      'div',
      { class: 'grow' },
      page_url ? h('a', { href: page_url.slice(1) }, name) : name,
      h('div', { class: 'small soft' }, prose(text)),
    ),
    runbook_url && documentLink('Runbook', runbook_url),
  );
}

function incidentList({ incidents, samples, to }) {
  if (incidents.length)
    return incidents.map((incident) => alarmRow({ ...incident, text: duration(incident) + course(incident) }));
  return alarmRow({
    severity: 'fine',
    title: 'Nothing to report',
    text: `No alarm or restart was recorded since ${clock(samples[0]?.at_ms ?? to)}.`,
  });
}

/// The other alarms that the problem of an incident has raised.
function course({ name, earlier = {} }) {
  const titles = Object.keys(earlier).flatMap((other) => (other === name ? [] : earlier[other]));
  return titles.length ? `. Earlier: ${titles.join('; ')}` : '';
}

function duration({ since_ms, until_ms }) {
  if (until_ms === null) return `Since ${clock(since_ms)}, ongoing`;
  if (until_ms === since_ms) return clock(since_ms);
  return `${clock(since_ms)} to ${clock(until_ms)}, resolved after ${span(Math.round((until_ms - since_ms) / 1000))}`;
}

function nodeTable({ cluster }) {
  const rateOf = (key) => (member) => short(live.rates[member.node_id]?.[key]);
  return table(
    [
      ['Node', (member) => [nodeLink(member.node_id), member.zone && hint(` ${member.zone}`)]],
      ['State', memberState, 'side-cell'],
      ['Role', (member) => member.state !== 'down' && roleOf(member), 'soft'],
      ['Shards led', (member) => `${member.shards_led} of ${member.shards_held}`, 'num'],
      ['Connections', (member) => short(numbersOf(member.node_id)?.connections), 'num'],
      ['In/s', rateOf('messages_received'), 'num'],
      ['Out/s', rateOf('messages_sent'), 'num'],
    ],
    cluster.members,
  );
}

function memberState({ state, node_id, shards_led }) {
  if (['up', 'draining'].includes(state) && !numbersOf(node_id)) return pill('warn', 'no response');
  // The last node in service has nobody to hand its shards to.
  const hasHandedOver = !shards_led || !live.overview.cluster.members.some((member) => member.state === 'up');
  if (state === 'draining' && hasHandedOver && !numbersOf(node_id).connections) return pill('warn', 'drained');
  return pill({ up: 'good', down: 'bad' }[state] ?? 'warn', state);
}

function shardMap({ shards, cluster }) {
  const tiles = shards.map(({ shard, leader, replicas, complete }) => {
    const title = [
      `Shard ${shard}`,
      `Leader: ${nodeName(leader) ?? 'none'}`,
      `Followers: ${
        replicas
          .filter((id) => id !== leader)
          .map(nodeName)
          .join(', ') || 'none'
      }`,
    ];
    if (!complete) title.push('Some replicas are not in use yet');
    return h(
      'div',
      {
        class: `shard${leader ? '' : ' none'}${complete ? '' : ' thin'}`,
        title: title.join('\n'),
        style: leader && { background: nodeColour(leader) },
      },
      shard,
    );
  });
  return [
    h('div', { class: 'shards' }, tiles),
    legend(cluster.members.map(({ name, node_id }) => ({ name, colour: nodeColour(node_id) }))),
  ];
}

function totalFacts({ totals, covers, nodes, cluster }) {
  const atLeast = nodes.some((node) => node.subscriptions === null) && 'at least ';
  return facts({
    Sessions: [link(whole(totals.sessions), 'clients'), ` (${whole(totals.connected)} connected)`],
    Subscriptions: [
      atLeast,
      link(whole(totals.subscriptions), 'routes'),
      ` (${whole(totals.persistent_subscriptions)} persistent)`,
    ],
    'Queued messages': `${whole(totals.queued_messages)} (${bytes(totals.queued_bytes)})`,
    Backlogs: link(whole(totals.backlog_messages), 'streams'),
    'Retained messages': [
      link(whole(totals.retained_messages), 'retained'),
      ` (${bytes(totals.retained_bytes)})`,
    ],
    'Last backup': cluster.backup_age_s === undefined ? 'none' : `${span(cluster.backup_age_s)} ago`,
    Incomplete: covers.shards < covers.of && `only ${covers.shards} of ${covers.of} shards responded`,
  });
}
