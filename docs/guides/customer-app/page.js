// The customer's page: shows the state of one pump, and sets its desired values.

import mqtt from 'mqtt';

const link = new URLSearchParams(location.hash.slice(1));
const pump = link.get('pump') ?? '';
const token = link.get('token') ?? '';
const history = `$stream@earliest/history/pumps/${pump}/reported/target`;

const client = mqtt.connect('ws://127.0.0.1:8083', {
  protocolVersion: 5,
  clientId: `web-${randomHex(16)}`,
  username: 'token',
  password: token,
  resubscribe: false,
});
client.on('error', showError);
client.on('offline', () => show('status', 'Offline'));
client.on('connect', () => start().catch(showError));
client.on('message', (topic, payload, packet) => {
  receive(topic, payload.toString(), packet.properties?.userProperties?.traceparent);
});

show('pump', pump);
document.addEventListener('submit', (event) => event.preventDefault());
document.addEventListener('change', ({ target }) => {
  if (isField(target) && target.reportValidity()) {
    desire(target.name, target.value).catch(showError);
  }
});
// A link for another user or pump differs only in its fragment, which loads no new page.
addEventListener('hashchange', () => location.reload());

async function start() {
  show('history', '');
  await client.subscribeAsync([`pumps/${pump}/#`, history], { qos: 1 });
  show('status', 'Connected');
}

/**
 * @param {string} field
 * @param {string} value
 */
async function desire(field, value) {
  const traceparent = `00-${randomHex(16)}-${randomHex(8)}-01`;
  const properties = { userProperties: { traceparent } };
  show('request-trace', traceparent);
  await client.publishAsync(`pumps/${pump}/desired/${field}`, value, { qos: 1, retain: true, properties });
  show('status', 'Saved');
}

/**
 * @param {string} topic
 * @param {string} value
 * @param {string | string[] | undefined} traceparent
 */
function receive(topic, value, traceparent) {
  const [, , kind, field] = topic.split('/');
  if (topic === history) {
    document.getElementById('history')?.append(`${value} `);
  } else if (kind === 'reported') {
    show(`reported-${field}`, value);
    show('report-trace', String(traceparent ?? ''));
  } else if (kind === 'desired') {
    const input = document.getElementById(`desired-${field}`);
    if (isField(input)) input.value = value;
  }
}

/** @param {unknown} element */
function isField(element) {
  return element instanceof HTMLInputElement || element instanceof HTMLSelectElement;
}

/**
 * @param {string} id
 * @param {string} text
 */
function show(id, text) {
  document.getElementById(id)?.replaceChildren(text);
}

/** @param {Error} error */
function showError(error) {
  show('status', error.message);
}

/** @param {number} bytes */
function randomHex(bytes) {
  return crypto.getRandomValues(new Uint8Array(bytes)).toHex();
}
