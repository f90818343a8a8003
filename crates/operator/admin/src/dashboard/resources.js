// Each node's version, and its use of CPU, memory and disk.

import { h } from './dom.js';
import { bytes, counted, span } from './format.js';
import { live, nodeLink, numbersOf } from './live.js';
import { table } from './widgets.js';

/// Shares of a limit from which a bar is coloured as a warning, and as a problem.
const [WARN, BAD] = [0.75, 0.9];

/// Smaller uses of a disk or memory are not listed.
const USE_BYTES_MIN = 1024;
/// The colour of each kind of data. A disk has no `connections` or `cache`, and memory no `log` or
/// `other_files`.
const COLOURS = {
  queues: 'node-0',
  streams: 'node-1',
  retained: 'node-2',
  sessions: 'node-3',
  timers: 'node-4',
  users: 'node-5',
  connections: 'warn',
  log: 'warn',
  cache: 'node-6',
  other_files: 'node-6',
  overhead: 'ink',
};

const usage = (part, whole, text) => {
  const share = Math.min(part / whole, 1);
  const kind = share >= BAD ? 'bad' : share >= WARN ? 'warn' : 'good';
  const bar = h('i', { style: { width: `${Math.round(share * 100)}%`, background: `var(--${kind})` } });
  return h('span', { class: 'usage' }, h('span', { class: 'meter' }, bar), text);
};

const memoryText = (node) => `${bytes(node.memory_used_bytes)} of ${bytes(node.memory_budget_bytes)}`;
const diskText = (node) => `${bytes(node.disk_free_bytes)} free of ${bytes(node.disk_total_bytes)}`;

/// The values of a node by their labels. A value is missing if the node has not reported it.
export function resourcesOf(nodeId) {
  const { resources, resident_bytes } = numbersOf(nodeId) ?? {};
  const { cores, memory_used_bytes, memory_budget_bytes, disk_free_bytes, disk_total_bytes } =
    resources ?? {};
  const busy = live.rates[nodeId]?.cores;
  const diskUsed = disk_total_bytes - disk_free_bytes;
  return {
    CPU:
      cores && busy !== undefined
        ? usage(busy, cores, `${Math.round((busy / cores) * 100)} % of ${counted(cores, 'core')}`)
        : '–',
    Memory: memory_budget_bytes
      ? usage(memory_used_bytes, memory_budget_bytes, memoryText(resources))
      : bytes(resident_bytes),
    Disk: disk_total_bytes ? usage(diskUsed, disk_total_bytes, diskText(resources)) : '–',
  };
}

const colourOf = (kind) => `var(--${COLOURS[kind] ?? 'line-strong'})`;

/// The room that is left until the first limit, and for how long.
function outlook({ state, limit, receiver, left_bytes, left_s }) {
  if (state === 'full') return limit === 'file_system' ? 'full: out of inodes, or at a quota' : 'full';
  const reached = limit === 'file_system' ? 'a quota' : limit;
  const until = receiver ? ` for ${receiver}` : limit && ` until ${reached}`;
  const lasts = left_s === null ? '' : `, about ${span(left_s)} at the present rate`;
  return `${state === 'fine' ? '' : `${state}: `}${bytes(left_bytes)} left${until}${lasts}`;
}

/// A bar of a disk or memory up to its first limit, with a part for each kind of data.
function room(view, size, summary) {
  if (!view || !size) return summary;
  const uses = view.uses.filter((used) => used.bytes >= USE_BYTES_MIN);
  const limit = uses.reduce((sum, used) => sum + used.bytes, view.left_bytes);
  const percent = (part) => `${(part / limit) * 100}%`;
  const label = (used) => `${used.kind.replace('_', ' ')} ${bytes(used.bytes)}`;
  const part = (used) =>
    h('i', { title: label(used), style: { width: percent(used.bytes), background: colourOf(used.kind) } });
  const key = (used) => h('span', {}, h('i', { style: { background: colourOf(used.kind) } }), label(used));
  const mark = h('span', {}, h('b'), 'first limit');
  return h(
    'div',
    { class: `room ${view.state}` },
    h('div', { class: 'room-bar' }, uses.map(part), h('b', { title: view.limit, style: { left: '100%' } })),
    h('div', {}, outlook(view)),
    h('div', { class: 'room-keys soft' }, h('span', {}, summary), uses.map(key), mark),
  );
}

export function resourceTable({ cluster }) {
  const memory = ({ node_id }) => {
    const { resources, resident_bytes } = numbersOf(node_id) ?? {};
    const budget = resources?.memory_budget_bytes;
    return room(resources?.memory, budget, budget ? memoryText(resources) : bytes(resident_bytes));
  };
  const disk = ({ node_id }) => {
    const { resources } = numbersOf(node_id) ?? {};
    const size = resources?.disk_total_bytes;
    return room(resources?.disk, size, size ? diskText(resources) : '–');
  };
  return table(
    [
      ['Node', ({ node_id }) => nodeLink(node_id)],
      ['Version', ({ node_id }) => numbersOf(node_id)?.resources?.version ?? '–', 'side-cell'],
      ['CPU', ({ node_id }) => resourcesOf(node_id).CPU],
      ['Memory', memory, 'text'],
      ['Disk', disk, 'text'],
      ['Up for', ({ node_id }) => span(numbersOf(node_id)?.uptime_s), 'num soft'],
    ],
    cluster.members,
  );
}
