//! Integrations: bridges to other brokers, HTTP endpoints, PostgreSQL tables, Kafka topics and
//! republishing.
//!
//! An integration is a declared group on the stream `$integration/NAME`. Every node that has it in
//! its configuration is a candidate (`election`), and one of them runs it (`run`). That node has a
//! `lane` for each partition, which borrows messages, lets a `scheduler` batch them, and gives the
//! batches to the [`Target`]. A target sends a batch, and classifies the result of each message.

mod attempt;
mod bridge;
mod condition;
mod consume;
mod definition;
mod election;
mod failure;
mod health;
mod hints;
mod http;
mod inlet;
#[cfg(feature = "kafka")]
mod kafka;
mod lane;
mod manager;
mod message;
mod metrics;
mod pace;
mod postgres;
mod republish;
mod requeue;
mod run;
mod scheduler;
mod secrets;
mod shape;
mod target;
mod template;

pub use bridge::Dial;
pub use consume::{Consumer, Log, Partition, Polled, Reader, Record};
pub use definition::Definition;
pub use failure::{Failure, Kind, Outcome};
pub use manager::{Integrations, TryResult};
pub use message::Message;
pub use secrets::without_secrets;
pub use target::{Context, Target};
