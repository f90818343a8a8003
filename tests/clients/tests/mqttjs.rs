//! MQTT.js (Node) with a running broker: both protocol versions over every transport.

use anyhow::Result;

use crate::support::{ListenerKind, mqttjs, mqttjs_everyday};

#[test]
#[cfg_attr(missing = "mqttjs", ignore = "needs mqttjs")]
fn mqttjs_speaks_mqtt_3_1_1_over_tcp() -> Result<()> {
    mqttjs("3.1.1", ListenerKind::Tcp)
}

#[test]
#[cfg_attr(missing = "mqttjs", ignore = "needs mqttjs")]
fn mqttjs_speaks_mqtt_3_1_1_over_tls() -> Result<()> {
    mqttjs("3.1.1", ListenerKind::Tls)
}

#[test]
#[cfg_attr(missing = "mqttjs", ignore = "needs mqttjs")]
fn mqttjs_speaks_mqtt_3_1_1_over_websocket() -> Result<()> {
    mqttjs("3.1.1", ListenerKind::WebSocket)
}

#[test]
#[cfg_attr(missing = "mqttjs", ignore = "needs mqttjs")]
fn mqttjs_speaks_mqtt_3_1_1_over_secure_websocket() -> Result<()> {
    mqttjs("3.1.1", ListenerKind::SecureWebSocket)
}

#[test]
#[cfg_attr(missing = "mqttjs", ignore = "needs mqttjs")]
fn mqttjs_speaks_mqtt_5_over_tcp() -> Result<()> {
    mqttjs("5", ListenerKind::Tcp)
}

#[test]
#[cfg_attr(missing = "mqttjs", ignore = "needs mqttjs")]
fn mqttjs_speaks_mqtt_5_over_tls() -> Result<()> {
    mqttjs("5", ListenerKind::Tls)
}

#[test]
#[cfg_attr(missing = "mqttjs", ignore = "needs mqttjs")]
fn mqttjs_speaks_mqtt_5_over_websocket() -> Result<()> {
    mqttjs("5", ListenerKind::WebSocket)
}

#[test]
#[cfg_attr(missing = "mqttjs", ignore = "needs mqttjs")]
fn mqttjs_speaks_mqtt_5_over_secure_websocket() -> Result<()> {
    mqttjs("5", ListenerKind::SecureWebSocket)
}

#[test]
#[cfg_attr(missing = "mqttjs", ignore = "needs mqttjs")]
fn mqttjs_works_with_its_defaults_over_mqtt_3_1_1() -> Result<()> {
    mqttjs_everyday("3.1.1")
}

#[test]
#[cfg_attr(missing = "mqttjs", ignore = "needs mqttjs")]
fn mqttjs_works_with_its_defaults_over_mqtt_5() -> Result<()> {
    mqttjs_everyday("5")
}
