// Devices that use MQTT.js. ../tests/support/fleet/devices.rs describes the arguments and the output.
"use strict";

const mqtt = require("mqtt");

/**
 * @param {number} port
 * @param {string} version
 * @param {string} clientId
 * @returns {void}
 */
function start(port, version, clientId) {
  /** @type {import("mqtt").IClientOptions} */
  const options = { clientId, clean: false };
  if (version === "5") {
    options.protocolVersion = 5;
    options.properties = { sessionExpiryInterval: 3600 };
  }
  const client = mqtt.connect(`mqtt://127.0.0.1:${port}`, options);
  client.once("connect", () => client.subscribe("fleet", { qos: 1 }));
  client.on("message", (_topic, payload) => console.log(`${clientId} received ${payload}`));
  client.on("error", (error) => console.log(`${clientId} failed: ${error.message}`));
}

const [port, version, ...clientIds] = process.argv.slice(2);
for (const clientId of clientIds) {
  start(Number(port), version, clientId);
}
