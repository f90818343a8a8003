//! Guarantees of a cluster under random faults. One module for each guarantee.

mod checkpoints;
mod clean_starts;
mod clocks;
mod common;
mod determinism;
mod everything;
mod fence;
mod founded_once;
mod full_disk;
mod idle_groups;
mod joint_changes;
mod keyed_routes;
mod lost_entries;
mod one_owner;
mod procedures;
mod quick_restarts;
mod remote_queues;
mod retained;
mod retained_filters;
mod routes;
mod shared;
mod storm;
mod streams;
mod transfers;
mod wills;
mod without_followers;
