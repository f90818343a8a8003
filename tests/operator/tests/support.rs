//! Operator tools for tests: the HTTP API, `flotilla ctl`, and the dashboard in a real browser.

mod browser;
mod http;
pub(crate) mod provider;

pub(crate) use browser::{Browser, Page};
pub(crate) use http::Api;

use std::process::Output;

use anyhow::{Context, Result};
use harness::{Broker, Cluster};

/// A node that `flotilla ctl` can ask.
pub(crate) trait Node {
    /// The `flotilla` program, set up to ask this node.
    fn flotilla(&self) -> Result<std::process::Command>;

    /// Runs `flotilla ctl` and waits for its end.
    fn ctl(&self, arguments: &[&str]) -> Result<Output> {
        let output = self.flotilla()?.arg("ctl").args(arguments).output();
        output.with_context(|| format!("flotilla ctl {}", arguments.join(" ")))
    }
}

impl Node for Broker {
    fn flotilla(&self) -> Result<std::process::Command> {
        harness::flotilla(self.admin_addr())
    }
}

/// A node of a cluster.
pub(crate) struct Member<'a>(pub &'a Cluster, pub usize);

impl Node for Member<'_> {
    fn flotilla(&self) -> Result<std::process::Command> {
        harness::flotilla(self.0.admin_addr(self.1))
    }
}

/// Standard error of a command.
pub(crate) fn complained(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Standard output of a command.
pub(crate) fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}
