//! Routing of messages: from a topic to this node's mailboxes, to other nodes and to shards.
//!
//! Start with `router`, which finds the destinations of a topic, and `publisher`, which sends to
//! them. A mailbox is a connection's queue in memory. A shard is a Raft group that stores a part of
//! the sessions, retained messages and streams.

pub(crate) mod assignment;
pub(crate) mod backlog;
pub(crate) mod dispatcher;
pub(crate) mod distribute;
pub(crate) mod forward;
pub(crate) mod handover;
pub(crate) mod incoming;
pub(crate) mod local_batch;
pub(crate) mod locked_batch;
pub(crate) mod lookup;
pub(crate) mod mailbox;
pub(crate) mod message;
pub(crate) mod outbox_dedup;
pub(crate) mod position;
pub(crate) mod proposal;
pub(crate) mod publisher;
pub(crate) mod receipts;
pub(crate) mod registry;
pub(crate) mod retained_order;
pub(crate) mod route_cache;
pub(crate) mod router;
pub(crate) mod sender_properties;
pub(crate) mod share;
pub(crate) mod timer;
pub(crate) mod untaken;
