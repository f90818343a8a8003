// Devices that use MQTT.js. ../tests/support/fleet/devices.rs describes the arguments and the output.
"use strict";

const mqtt = require("mqtt");

const [port, version, intervalMs, group, ...clientIds] = process.argv.slice(2);

/**
 * Publishes with the manual's remedy. While the library repeats its open messages after a reconnect, it
 * holds new ones back. It drops those if that connection closes too.
 * @param {import("mqtt").MqttClient} client
 * @param {string} topic
 * @param {string} payload
 * @returns {void}
 */
function publish(client, topic, payload) {
  client.publish(topic, payload, { qos: 1 }, (error) => {
    if (error?.message === "Connection closed") {
      setImmediate(publish, client, topic, payload);
    }
  });
}

/**
 * @param {string} clientId
 * @returns {void}
 */
function start(clientId) {
  /** @type {import("mqtt").IClientOptions} */
  const options = { clientId, clean: false };
  if (version === "5") {
    options.protocolVersion = 5;
    options.properties = { sessionExpiryInterval: 3600 };
  }
  const client = mqtt.connect(`mqtt://127.0.0.1:${port}`, options);
  client.on("connect", () => client.subscribe(`${group}/+`, { qos: 1 }));
  client.on("message", (_topic, payload) => console.log(`${clientId} received ${payload}`));
  client.on("error", (error) => console.log(`${clientId} failed: ${error.message}`));
  let number = 0;
  setInterval(() => {
    number += 1;
    publish(client, `${group}/${clientId}`, `${clientId} ${number}`);
    console.log(`${clientId} accepted ${number}`);
  }, Number(intervalMs));
}

for (const clientId of clientIds) {
  start(clientId);
}
