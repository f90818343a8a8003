//! Attacks by hostile clients, which other clients must not notice. One module for each target.

mod admin;
mod arriving;
mod budget;
mod bursts;
mod descriptors;
mod load;
mod overload;
mod packets;
mod peers;
mod publishing;
mod storm;
mod subscribing;
mod support;
mod websocket;
