// Data shared by all pages: the overview, requested every two seconds while the tab is visible, and
// rates computed from it.

import { ask } from './api.js';
import { h } from './dom.js';

const INTERVAL_MS = 2000;
const COUNTERS = ['messages_received', 'messages_sent', 'bytes_received', 'bytes_sent'];

/// `rates` has the growth of the counters per second, by node id.
export const live = { overview: null, receivedAt: 0, error: null, rates: {}, access: null };
const listeners = new Set();
let timer = null;
let requesting = false;

/// Calls `callback` after each response. Returns a function that unsubscribes it.
export function onLive(callback) {
  listeners.add(callback);
  if (live.overview || live.error) callback(live);
  return () => listeners.delete(callback);
}

export function start() {
  timer = setInterval(() => document.hidden || refresh(), INTERVAL_MS);
  return refresh();
}

export function stop() {
  clearInterval(timer);
  listeners.clear();
  live.error = null;
}

/// Requests the overview now.
export async function refresh() {
  if (requesting) return;
  requesting = true;
  try {
    live.access = await ask('access');
    const overview = isOperator() ? await ask('overview') : null;
    Object.assign(live, { rates: overview && ratesOf(overview), overview, receivedAt: Date.now(), error: null });
  } catch (error) {
    live.error = error;
  }
  requesting = false;
  for (const listener of listeners) listener(live);
}

/// Rates since the previous overview, for the nodes that have not restarted in between.
function ratesOf(overview) {
  const seconds = (Date.now() - live.receivedAt) / 1000;
  const rates = {};
  for (const node of overview.nodes) {
    const before = numbersOf(node.node_id);
    if (!node.answered || !before || seconds <= 0 || node.uptime_s < before.uptime_s) continue;
    const rate = (name) => [name, Math.max(node[name] - before[name], 0) / seconds];
    rates[node.node_id] = Object.fromEntries(COUNTERS.map(rate));
    if (node.resources && before.resources)
      rates[node.node_id].cores = (node.resources.cpu_ms - before.resources.cpu_ms) / 1000 / seconds;
  }
  return rates;
}

/// The counters of a node, if it has responded.
export function numbersOf(nodeId) {
  return live.overview?.nodes.find((node) => node.node_id === nodeId && node.answered);
}

/// The colour of a node, chosen by its position in the list of members.
export function nodeColour(nodeId) {
  const place = (live.overview?.cluster.members ?? []).findIndex((member) => member.node_id === nodeId);
  return `var(--node-${place < 0 ? 6 : place % 6})`;
}

export function nodeName(nodeId) {
  return live.overview?.cluster.members.find((member) => member.node_id === nodeId)?.name ?? nodeId;
}

/// The name of a node with its colour. Links to `page` of its dashboard, if the address is known.
export function nodeLink(nodeId, page = 'node') {
  const address = nodeId === live.overview?.node.node_id ? '' : numbersOf(nodeId)?.dashboard_url;
  const content = [h('i', { class: 'dot', style: { background: nodeColour(nodeId) } }), nodeName(nodeId)];
  if (address !== '' && !/^https?:/.test(address)) return h('span', { class: 'node-name' }, content);
  return h('a', { class: 'node-name', href: `${address}#/${page}` }, content);
}

/// The role of a member in the Raft group that manages the cluster.
export function roleOf(member) {
  if (member.leader) return 'leader';
  return member.voter ? 'follower' : 'learner';
}

/// Whether the role is for the whole cluster, and not bound to a tenant.
export function isOperator() {
  return !live.access?.tenant;
}

export function mayWrite() {
  return live.access?.role === 'write';
}
