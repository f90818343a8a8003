//! Paho (Python) with a running broker: both protocol versions over every transport.

use anyhow::Result;

use crate::support::{ListenerKind, paho, paho_everyday, paho_over_nodes, paho_while_nodes_die};

#[test]
#[cfg_attr(missing = "paho", ignore = "needs paho")]
fn paho_speaks_mqtt_3_1_1_over_tcp() -> Result<()> {
    paho("3.1.1", ListenerKind::Tcp)
}

#[test]
#[cfg_attr(missing = "paho", ignore = "needs paho")]
fn paho_speaks_mqtt_3_1_1_over_tls() -> Result<()> {
    paho("3.1.1", ListenerKind::Tls)
}

#[test]
#[cfg_attr(missing = "paho", ignore = "needs paho")]
fn paho_speaks_mqtt_3_1_1_over_websocket() -> Result<()> {
    paho("3.1.1", ListenerKind::WebSocket)
}

#[test]
#[cfg_attr(missing = "paho", ignore = "needs paho")]
fn paho_speaks_mqtt_3_1_1_over_secure_websocket() -> Result<()> {
    paho("3.1.1", ListenerKind::SecureWebSocket)
}

#[test]
#[cfg_attr(missing = "paho", ignore = "needs paho")]
fn paho_speaks_mqtt_5_over_tcp() -> Result<()> {
    paho("5", ListenerKind::Tcp)
}

#[test]
#[cfg_attr(missing = "paho", ignore = "needs paho")]
fn paho_speaks_mqtt_5_over_tls() -> Result<()> {
    paho("5", ListenerKind::Tls)
}

#[test]
#[cfg_attr(missing = "paho", ignore = "needs paho")]
fn paho_speaks_mqtt_5_over_websocket() -> Result<()> {
    paho("5", ListenerKind::WebSocket)
}

#[test]
#[cfg_attr(missing = "paho", ignore = "needs paho")]
fn paho_speaks_mqtt_5_over_secure_websocket() -> Result<()> {
    paho("5", ListenerKind::SecureWebSocket)
}

#[test]
#[cfg_attr(missing = "paho", ignore = "needs paho")]
fn paho_speaks_mqtt_3_1_1_to_a_cluster() -> Result<()> {
    paho_over_nodes("3.1.1")
}

#[test]
#[cfg_attr(missing = "paho", ignore = "needs paho")]
fn paho_speaks_mqtt_5_to_three_nodes_as_to_one() -> Result<()> {
    paho_over_nodes("5")
}

#[test]
#[cfg_attr(missing = "paho", ignore = "needs paho")]
fn paho_loses_nothing_of_mqtt_3_1_1_while_nodes_die() -> Result<()> {
    paho_while_nodes_die("3.1.1")
}

#[test]
#[cfg_attr(missing = "paho", ignore = "needs paho")]
fn paho_loses_nothing_of_mqtt_5_while_nodes_die() -> Result<()> {
    paho_while_nodes_die("5")
}

#[test]
#[cfg_attr(missing = "paho-1.6", ignore = "needs paho-1.6")]
fn home_automation_with_paho_1_6_over_mqtt_3_1_1() -> Result<()> {
    paho_everyday("1.6", "3.1.1")
}

#[test]
#[cfg_attr(missing = "paho-1.6", ignore = "needs paho-1.6")]
fn home_automation_with_paho_1_6_over_mqtt_5() -> Result<()> {
    paho_everyday("1.6", "5")
}

#[test]
#[cfg_attr(missing = "paho", ignore = "needs paho")]
fn home_automation_with_paho_2_over_mqtt_3_1_1() -> Result<()> {
    paho_everyday("2", "3.1.1")
}

#[test]
#[cfg_attr(missing = "paho", ignore = "needs paho")]
fn home_automation_with_paho_2_over_mqtt_5() -> Result<()> {
    paho_everyday("2", "5")
}
