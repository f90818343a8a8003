// A card that traces the packets of a client for one minute.

import { follow } from './api.js';
import { h, show } from './dom.js';
import { bytes, clock, reasonCode, whole } from './format.js';
import { live, nodeLink } from './live.js';
import { button, card, mono, table } from './widgets.js';

const TRACE_S = 60;
/// Maximum number of lines on the page.
const LINES_MAX = 300;
const COLUMNS = [
  ['Event', eventName],
  ['Time', ({ at_ms }) => mono(`${clock(at_ms)}.${String(at_ms % 1000).padStart(3, '0')}`), 'side-cell'],
  ['Details', details, 'soft text wide'],
];

export function traceCard(client) {
  const rows = h('div', { class: 'feed' });
  const status = h(
    'div',
    { class: 'body soft' },
    'Shows each packet with its topic and size, but without the payload.',
  );
  const toggle = button('Trace for a minute', () => (running ? running.abort() : run()));
  let [running, frame] = [null, null];

  async function run() {
    const lines = [];
    running = new AbortController();
    show(toggle, 'Stop');
    show(status, 'Tracing…');
    try {
      await follow('trace', { query: { client, seconds: TRACE_S }, signal: running.signal }, (line) => {
        if (line.event === 'end') return;
        if (lines.unshift(line) > LINES_MAX) lines.pop();
        cancelAnimationFrame(frame);
        frame = requestAnimationFrame(() => show(rows, table(COLUMNS, lines)));
      });
    } catch (error) {
      if (error.name !== 'AbortError') throw error;
    } finally {
      running = null;
      show(toggle, 'Trace for a minute');
      show(status, 'The trace has ended.');
    }
  }
  return { element: card('Trace', toggle, status, rows), stop: () => running?.abort() };
}

function eventName({ event, place, packet, action }) {
  if (event === 'place') return place ? `connected to ${place}` : 'not connected';
  return `${event} ${packet ?? action ?? ''}`;
}

function details(line) {
  if (line.place && line.place !== line.node) {
    const member = live.overview?.cluster.members.find(({ name }) => name === line.place);
    return [
      'Trace its packets on ',
      nodeLink(member?.node_id ?? line.place, `clients/${encodeURIComponent(line.client_id)}`),
    ];
  }
  return [
    line.topic ?? line.filters?.join(', '),
    line.qos !== undefined && `QoS ${line.qos}`,
    line.packet_id !== undefined && `id ${line.packet_id}`,
    line.flags?.join(', '),
    line.reason_codes?.map(reasonCode).join(', '),
    line.bytes !== undefined && bytes(line.bytes),
    line.reason,
    line.lost && `${whole(line.lost)} lines lost before this one`,
  ]
    .filter(Boolean)
    .join(' · ');
}
