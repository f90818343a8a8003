//! Deployment files, checked by their own tools or by running them. One module for each subject.

mod around;
mod backup;
mod changes;
mod chart;
mod egress;
mod gitops;
mod hook;
mod image;
mod integrations;
mod kept;
mod kubernetes;
mod logins;
mod machines;
mod mounted;
mod packages;
mod pitfalls;
mod power_cuts;
mod prometheus;
mod proxy;
mod runbooks;
mod schema;
mod smoke;
mod sources;
mod streams;
mod support;
mod watching;
