//! rumqttc with a running broker, MQTT 3.1.1: over TCP and TLS.

#[allow(
    clippy::duplicate_mod,
    reason = "it is compiled with the types of each client"
)]
#[path = "rumqttc_stories.rs"]
mod stories;

use anyhow::Result;
use rumqttc::{AsyncClient, Event, EventLoop, LastWill, MqttOptions, Packet, Publish, QoS};

use self::stories::all_stories;

use crate::support::ListenerKind;

#[tokio::test]
async fn rumqttc_speaks_mqtt_3_1_1_over_tcp() -> Result<()> {
    all_stories(ListenerKind::Tcp).await
}

#[tokio::test]
async fn rumqttc_speaks_mqtt_3_1_1_over_tls() -> Result<()> {
    all_stories(ListenerKind::Tls).await
}

fn will(topic: &str, payload: &str, qos: QoS) -> LastWill {
    LastWill::new(topic, payload, qos, false)
}

fn keep_session(options: &mut MqttOptions) {
    options.set_clean_session(false);
}
