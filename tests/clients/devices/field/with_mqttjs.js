// A device with MQTT.js. benchmarks/measure/src/field/device.rs describes what it does.
"use strict";

const fs = require("fs");
const mqtt = require("mqtt");

const [scheme, host, port, clientId, qos] = process.argv.slice(2);
// The certificate does not name the line's address.
const tls = { ca: fs.readFileSync("cert.pem"), checkServerIdentity: () => undefined };
const client = mqtt.connect(`${scheme}://${host}:${port}`, {
  clientId,
  clean: false,
  keepalive: 60,
  ...tls,
});
client.on("message", (_topic, payload) => console.log(payload.toString().trim()));
client.on("error", (error) => console.log(error.message));

let number = 0;

/** @returns {void} */
function publishReading() {
  client.publish(`readings/${clientId}`, String(number++), { qos: qos === "2" ? 2 : 1 });
}

publishReading();
setInterval(publishReading, 5000);
