// Taking the node out of service, and the way back.

import { ask, orderNode } from './api.js';
import { dialog } from './dialog.js';
import { h } from './dom.js';
import { counted } from './format.js';
import { live, numbersOf, refresh } from './live.js';
import { banner, button, field, input, toast } from './widgets.js';

const PHASES = {
  waiting: 'Draining: waiting for load balancers to notice',
  'handing over': 'Draining: handing shard leadership to other nodes',
  asking: 'Draining: disconnecting clients',
  drained: 'This node is drained',
};
/// Title and advice for the states that cannot be undone.
const FINAL_STATES = {
  stopping: ['This node is shutting down', 'It serves clients again after its next start.'],
  leaving: [
    'This node is leaving the cluster',
    'It moves its replicas to other nodes. This cannot be undone.',
  ],
  left: ['This node has left the cluster', 'Stop it. To join again, start it with an empty data directory.'],
};

/// The state to show. Leaving the cluster takes precedence over the drain that is part of it.
export const stateOf = ({ state, membership }) => (FINAL_STATES[membership] ? membership : state);

/// The buttons that fit the state of the node.
export function serviceButtons({ node, cluster }) {
  if (FINAL_STATES[stateOf(node)]) return null;
  if (node.drain) return node.drain.cause === 'operator' && button('Return to service', undrain, 'main-act');
  return [cluster.members.length > 1 && button('Rebalance', rebalance), button('Drain', drain, 'danger')];
}

/// Describes a node that is out of service.
export function serviceNotice(node) {
  const [state, progress] = [stateOf(node), node.drain];
  if (!progress && !FINAL_STATES[state]) return null;
  const [title, text] = FINAL_STATES[state] ?? [
    PHASES[progress.phase],
    `${counted(progress.remaining_connections, 'connection')} left. “Return to service” or a restart ends the drain.`,
  ];
  return banner('warn', h('strong', {}, title), h('p', {}, text));
}

async function rateField() {
  const { items } = await ask('config');
  const setting = items.find(({ section, key }) => section === 'drain' && key === 'connections_per_second');
  return field(
    'Clients to disconnect per second',
    'w6',
    input('rate', { type: 'number', min: 1, value: setting?.value }),
  );
}

async function drain() {
  const { node, cluster } = live.overview;
  const othersServe = cluster.members.some(
    ({ node_id, state }) => node_id !== node.node_id && state === 'up',
  );
  const steps = [
    'It reports “not ready” to load balancers.',
    othersServe && 'Other nodes become the leaders of its shards.',
    `It refuses new clients, and closes its ${counted(numbersOf(node.node_id)?.connections ?? 0, 'connection')}.`,
  ];
  await dialog({
    title: `Drain ${node.name}?`,
    content: [
      h(
        'ol',
        { class: 'w6' },
        steps.map((step) => step && h('li', {}, step)),
      ),
      h(
        'p',
        { class: 'soft w6' },
        'The node keeps running, stays a member and keeps its replicas. Persistent sessions are kept. ',
        '“Return to service” on this page, or a restart, ends the drain.',
      ),
      !othersServe &&
        h(
          'div',
          { class: 'w6' },
          banner('warn', 'No other node is in service: clients cannot connect until the drain ends.'),
        ),
      await rateField(),
    ],
    verb: 'Drain',
    danger: true,
    submit: ({ rate }) => orderNode(node.node_id, 'node/drain', { rate }).then(refresh),
  });
}

async function undrain() {
  await orderNode(live.overview.node.node_id, 'node/undrain');
  toast(
    `Back in service.${live.overview.cluster.members.length > 1 ? ' Rebalance to move clients back.' : ''}`,
  );
  await refresh();
}

async function rebalance() {
  await dialog({
    title: 'Rebalance the connections?',
    text: 'Nodes above the average disconnect their surplus. The load balancer decides where clients go.',
    content: await rateField(),
    verb: 'Rebalance',
    async submit({ rate }) {
      const { items } = await ask('rebalance', { method: 'POST', query: { rate } });
      return `Moving ${counted(
        items.reduce((sum, node) => sum + node.moving, 0),
        'client',
      )}`;
    },
  });
}
