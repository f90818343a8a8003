//! The rules of MQTT 5.0, 3.1.1 and 3.1 for servers, tested on a running broker over a socket.
//!
//! A test named `mqtt_3_1_2_4_…` is about statement [MQTT-3.1.2-4] of MQTT 5.0. Its doc comment
//! paraphrases the statement. `coverage` checks that each statement has a test, or a reason in
//! `not_tested`.

mod acknowledgements;
mod authentication;
mod bad_input;
mod bridges;
mod closing;
mod common;
mod connack;
mod connect;
mod connect_payload;
mod coverage;
mod data;
mod disconnect;
mod features;
mod group_dispatch;
mod groups;
mod keep_alive;
mod large_messages;
mod libraries;
mod not_tested;
mod publish;
mod publish_order;
mod publish_properties;
mod qos;
mod qos_order;
mod queues;
mod restart;
mod retain;
mod session_model;
mod sessions;
mod shared;
mod slow_devices;
mod streams;
mod subscribe;
mod topics;
mod turned_away;
mod unsubscribe;
mod version3;
mod websocket;
mod wills;
