// node pump.js NAME: a heat pump. It applies desired values, reports its state, and takes the command `reset`.

import { randomBytes } from 'node:crypto';
import { readFileSync } from 'node:fs';
import mqtt from 'mqtt';

const FACTORY_STATE = { target: '20', mode: 'comfort' };
const VALID = new Map([
  ['target', /^(1\d|2[0-8])$/],
  ['mode', /^(comfort|eco|off)$/],
]);

const [pump] = process.argv.slice(2);
if (!pump) throw new Error('usage: node pump.js NAME');

let state = new Map(Object.entries(FACTORY_STATE));

const client = mqtt.connect('mqtts://localhost:8883', {
  ca: readFileSync('certs/ca.pem'),
  cert: readFileSync(`certs/clients/${pump}.pem`),
  key: readFileSync(`certs/clients/${pump}.key`),
  clientId: pump,
  protocolVersion: 5,
  clean: false,
  properties: { sessionExpiryInterval: 7 * 24 * 3600 },
  resubscribe: false,
  reconnectOnConnackError: true,
});
client.on('error', console.error);
client.on('connect', () => start().catch(console.error));
client.on('message', (topic, payload, packet) => {
  receive(topic, payload.toString(), packet.properties).catch(console.error);
});

/** Reports all fields, since a report can be lost with a connection. */
async function start() {
  await reportAll();
  await client.subscribeAsync([`pumps/${pump}/desired/+`, `pumps/${pump}/commands/+`], { qos: 1 });
  console.log(`ready: ${pump}`);
}

/**
 * @param {string} topic
 * @param {string} value
 * @param {mqtt.IPublishPacket['properties']} properties
 */
async function receive(topic, value, properties = {}) {
  const [, , kind, name] = topic.split('/');
  if (kind === 'desired' && VALID.get(name)?.test(value)) {
    state.set(name, value);
    await report(name, value, continueTrace(properties.userProperties?.traceparent));
  } else if (kind === 'commands' && name === 'reset') {
    state = new Map(Object.entries(FACTORY_STATE));
    await reportAll();
    if (properties.responseTopic) {
      const reply = { correlationData: properties.correlationData };
      await client.publishAsync(properties.responseTopic, 'done', { qos: 1, retain: true, properties: reply });
    }
  }
}

async function reportAll() {
  await Promise.all(state.entries().map(([field, value]) => report(field, value)));
}

/**
 * @param {string} field
 * @param {string} value
 * @param {mqtt.IPublishPacket['properties']} [properties]
 */
async function report(field, value, properties) {
  await client.publishAsync(`pumps/${pump}/reported/${field}`, value, { qos: 1, retain: true, properties });
}

/**
 * The properties of an answer: the same trace, with a new span.
 * @param {string | string[] | undefined} traceparent
 */
function continueTrace(traceparent) {
  const match = /^00-([0-9a-f]{32})-[0-9a-f]{16}-([0-9a-f]{2})$/.exec(String(traceparent));
  if (!match) return undefined;
  const [, trace, flags] = match;
  return { userProperties: { traceparent: `00-${trace}-${randomBytes(8).toString('hex')}-${flags}` } };
}
