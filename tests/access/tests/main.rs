//! Users, tokens, certificates, rules and their reports, one module for each.

mod auto_subscribe;
mod backup;
mod certificates;
mod common;
mod denials;
mod leaks;
mod limits;
mod node_certificates;
mod reload;
mod revocation;
mod rules;
mod scram;
mod secrets;
mod secrets_between_nodes;
mod sender;
mod service;
mod stored;
mod suspended;
mod tenants;
mod tls;
mod token_names;
mod tokens;
mod users;
mod version_1;
mod wide_subscriptions;
