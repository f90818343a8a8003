//! Operator tasks on running nodes. One module for each interface or task.

mod admin_address;
mod alarms;
mod answers;
mod api;
mod commands;
mod configured_streams;
mod ctl;
mod dashboard;
mod devices;
mod drain;
mod five_nodes;
mod host;
mod insight;
mod large_backup;
mod publish;
mod refusals;
mod reload;
mod roles;
mod scopes;
mod sign_in;
mod streams;
mod support;
mod systemd;
mod tenants;
mod three_nodes;
mod trace;
