// Each node's version, and its use of CPU, memory and disk.

import { h } from './dom.js';
import { bytes, counted, span } from './format.js';
import { live, nodeLink, numbersOf } from './live.js';
import { hint, table } from './widgets.js';

/// Shares of a limit from which a bar is coloured as a warning, and as a problem.
const [WARN, BAD] = [0.75, 0.9];

/// Smaller uses of a disk or memory are not listed.
const USE_BYTES_MIN = 1024;

const usage = (part, whole, text) => {
  const share = Math.min(part / whole, 1);
  const kind = share >= BAD ? 'bad' : share >= WARN ? 'warn' : 'good';
  const bar = h('i', { style: { width: `${Math.round(share * 100)}%`, background: `var(--${kind})` } });
  return h('span', { class: 'usage' }, h('span', { class: 'meter' }, bar), text);
};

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
      ? usage(
          memory_used_bytes,
          memory_budget_bytes,
          `${bytes(memory_used_bytes)} of ${bytes(memory_budget_bytes)}`,
        )
      : bytes(resident_bytes),
    Disk: disk_total_bytes
      ? usage(diskUsed, disk_total_bytes, `${bytes(disk_free_bytes)} free of ${bytes(disk_total_bytes)}`)
      : '–',
  };
}

/// The room that is left, and the kinds of data that take the rest, the largest first.
function room(view) {
  if (!view) return '–';
  const lasts = view.left_s === null ? '' : `, about ${span(view.left_s)} at the present rate`;
  const left = ['fine', 'filling'].includes(view.state) ? `${bytes(view.left_bytes)} left${lasts}` : view.state;
  const uses = view.uses
    .filter((used) => used.bytes >= USE_BYTES_MIN)
    .map((used) => `${used.kind.replace('_', ' ')} ${bytes(used.bytes)}`);
  return h('div', {}, left, h('div', { class: 'soft' }, uses.join(' · ')));
}

export function roomTable({ cluster }) {
  const column = (label, key) => [label, ({ node_id }) => room(numbersOf(node_id)?.resources?.[key]), 'text'];
  return table(
    [['Node', ({ node_id }) => nodeLink(node_id)], column('Disk', 'disk'), column('Memory', 'memory')],
    cluster.members,
  );
}

export function resourceTable({ cluster }) {
  const column = (label) => [label, ({ node_id }) => resourcesOf(node_id)[label]];
  return table(
    [
      ['Node', ({ node_id }) => nodeLink(node_id)],
      ['Version', ({ node_id }) => version(numbersOf(node_id)), 'side-cell'],
      ...['CPU', 'Memory', 'Disk'].map(column),
      ['Up for', ({ node_id }) => span(numbersOf(node_id)?.uptime_s), 'num soft'],
    ],
    cluster.members,
  );
}

function version(numbers) {
  if (!numbers) return '–';
  return numbers.resources?.version ?? hint('older');
}
