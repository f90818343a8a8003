// A card that traces the packets of a client for one minute.

import { follow } from './api.js';
import { h, show } from './dom.js';
import { bytes, clock, reasonCode, whole } from './format.js';
import { button, card, mono, table } from './widgets.js';

const TRACE_S = 60;
/// Maximum number of lines on the page.
const LINES_MAX = 300;
const COLUMNS = [
  ['Event', eventName],
  ['Time', ({ at_ms }) => mono(`${clock(at_ms)}.${String(at_ms % 1000).padStart(3, '0')}`), 'side-cell'],
  ['Node', (line) => line.node, 'soft'],
  ['Details', (line) => [details(line), payloadOf(line)], 'soft text wide'],
];

export function traceCard(client) {
  const rows = h('div', { class: 'feed' });
  const status = h(
    'div',
    { class: 'body soft' },
    'Shows each packet with its topic and size, on whichever node the client is.',
  );
  const toggle = button('Trace for a minute', () => (running ? running.abort() : run()));
  const payloads = h('input', { type: 'checkbox', name: 'payloads' });
  const controls = h('div', { class: 'row' }, h('label', { class: 'check' }, payloads, 'Payloads'), toggle);
  let [running, frame] = [null, null];

  async function run() {
    const lines = [];
    const query = { client, seconds: TRACE_S, payloads: payloads.checked };
    payloads.disabled = true;
    running = new AbortController();
    show(toggle, 'Stop');
    show(status, 'Tracing…');
    try {
      await follow('trace', { query, signal: running.signal }, (line) => {
        if (line.event === 'end') return;
        if (lines.unshift(line) > LINES_MAX) lines.pop();
        cancelAnimationFrame(frame);
        frame = requestAnimationFrame(() => show(rows, table(COLUMNS, lines)));
      });
    } catch (error) {
      if (error.name !== 'AbortError') throw error;
    } finally {
      running = null;
      payloads.disabled = false;
      show(toggle, 'Trace for a minute');
      show(status, 'The trace has ended.');
    }
  }
  return { element: card('Trace', controls, status, rows), stop: () => running?.abort() };
}

function eventName({ event, place, packet, action }) {
  if (event === 'place') return place ? `connected to ${place}` : 'not connected';
  return `${event} ${packet ?? action ?? ''}`;
}

function payloadOf({ payload, encoding }) {
  return payload && h('div', { class: 'mono' }, encoding === 'utf8' ? payload : `base64: ${payload}`);
}

function details(line) {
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
