//! The kinds of listeners that clients connect to: names, ports and certificates.

use std::path::Path;

use harness::Broker;

/// Protocol between a client and a listener of the broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ListenerKind {
    /// Plain MQTT.
    Tcp,
    /// MQTT over TLS.
    Tls,
    /// MQTT over WebSocket.
    WebSocket,
    /// MQTT over secure WebSocket.
    SecureWebSocket,
}

impl ListenerKind {
    /// Name of the protocol in the scripts.
    pub(crate) fn name(self) -> &'static str {
        match self {
            ListenerKind::Tcp => "tcp",
            ListenerKind::Tls => "tls",
            ListenerKind::WebSocket => "ws",
            ListenerKind::SecureWebSocket => "wss",
        }
    }

    /// Port of the broker's listener of this kind.
    pub(crate) fn port(self, broker: &Broker) -> u16 {
        match self {
            ListenerKind::Tcp => broker.mqtt_addr(),
            ListenerKind::Tls => broker.mqtts_addr(),
            ListenerKind::WebSocket => broker.ws_addr(),
            ListenerKind::SecureWebSocket => broker.wss_addr(),
        }
        .port()
    }

    /// Certificate that the client must trust, if the listener uses TLS.
    pub(crate) fn trusted(self, broker: &Broker) -> Option<&Path> {
        let secure = matches!(self, ListenerKind::Tls | ListenerKind::SecureWebSocket);
        broker
            .certificate()
            .filter(|_| secure)
            .map(|certificate| certificate.chain_path.as_path())
    }
}
