//! rumqttc with a running broker, MQTT 5.0: over TCP and TLS.

#[allow(
    clippy::duplicate_mod,
    reason = "it is compiled with the types of each client"
)]
#[path = "rumqttc_stories.rs"]
mod stories;

use anyhow::Result;
use rumqttc::v5::mqttbytes::QoS;
use rumqttc::v5::mqttbytes::v5::{ConnectProperties, LastWill, Packet, Publish};
use rumqttc::v5::{AsyncClient, Event, EventLoop, MqttOptions};

use self::stories::all_stories;

use crate::support::ListenerKind;

#[tokio::test]
async fn rumqttc_speaks_mqtt_5_over_tcp() -> Result<()> {
    all_stories(ListenerKind::Tcp).await
}

#[tokio::test]
async fn rumqttc_speaks_mqtt_5_over_tls() -> Result<()> {
    all_stories(ListenerKind::Tls).await
}

fn will(topic: &str, payload: &str, qos: QoS) -> LastWill {
    LastWill::new(topic, payload, qos, false, None)
}

fn keep_session(options: &mut MqttOptions) {
    options.set_clean_start(false);
    let mut properties = ConnectProperties::new();
    properties.session_expiry_interval = Some(3600);
    options.set_connect_properties(properties);
}
