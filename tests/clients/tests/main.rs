//! Real clients and load balancers with a running broker. One module for each.

mod bridge;
mod certificate_setups;
mod fleet;
mod haproxy;
mod ip_versions;
mod manual;
mod mosquitto;
mod moving;
mod mqttjs;
mod node_red;
mod paho;
mod proxy_protocol;
mod pub_sub;
mod pub_sub_failover;
mod pub_sub_mosquitto;
mod reach;
mod rumqttc_v4;
mod rumqttc_v5;
mod support;
mod system_calls;
mod worker;
