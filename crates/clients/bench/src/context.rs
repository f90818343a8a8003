//! Shared state of a run: options, statistics, threads, and the targets and identities of
//! connections.

use std::sync::Arc;

use flotilla_client::net::{Target, TlsOptions};
use rand::RngExt;
use rustls::ClientConfig;

use crate::args::{Args, Scenario};
use crate::client::{Client, Identity};
use crate::process::{self, ProcessSample, RunSample};
use crate::report::ProcessUse;
use crate::stats::Stats;
use crate::workers::Workers;

/// Read size of a connection under load.
const READ_SIZE: usize = 64 * 1024;
/// Read size of an idle connection.
const READ_SIZE_IDLE: usize = 1024;

/// Shared state of a run.
pub(crate) struct Context {
    pub(crate) args: Args,
    pub(crate) stats: Arc<Stats>,
    pub(crate) workers: Workers,
    /// Part of the topics and client identifiers that distinguishes this run from others.
    pub(crate) run: String,
    tls: Option<Arc<ClientConfig>>,
}

impl Context {
    pub(crate) fn new(args: Args, workers: Workers) -> anyhow::Result<Self> {
        let options = TlsOptions {
            cafile: args.ca.clone(),
            insecure: args.ca.is_none(),
            ..TlsOptions::default()
        };
        let tls = args.uses_tls().then(|| options.config()).transpose()?;
        let random = || format!("{:06x}", rand::rng().random_range(0..0x100_0000));
        let run = args.run.clone().unwrap_or_else(random);
        Ok(Self {
            args,
            stats: Arc::new(Stats::new()),
            workers,
            run,
            tls,
        })
    }

    /// Prefix of this run's topics.
    pub(crate) fn root(&self) -> String {
        format!("{}/{}", self.args.prefix, self.run)
    }

    /// Target of the connection with this number.
    pub(crate) fn target(&self, number: usize) -> Target {
        let pick = |count: usize| number % count;
        Target {
            address: Arc::from(self.args.address[pick(self.args.address.len())].as_str()),
            bind: (!self.args.bind.is_empty()).then(|| self.args.bind[pick(self.args.bind.len())]),
            tls: self.tls.clone(),
            websocket_path: None,
        }
    }

    /// Identity of a client; `role` and `number` are part of its client identifier.
    pub(crate) fn identity(&self, role: char, number: usize, persistent: bool) -> Identity {
        Identity {
            client_id: format!("{}-{}-{role}{number}", self.args.prefix, self.run),
            version: self.args.protocol.version(),
            username: self.args.username.clone(),
            password: self.args.password.clone(),
            keep_alive: self.args.keep_alive,
            persistent,
            read_size: if matches!(self.args.scenario, Scenario::Idle | Scenario::Rollout) {
                READ_SIZE_IDLE
            } else {
                READ_SIZE
            },
        }
    }

    pub(crate) fn sample(&self) -> anyhow::Result<RunSample> {
        Ok(RunSample {
            broker: self.sample_broker()?,
            generator: process::sample(std::process::id())?,
        })
    }

    /// Total resource use of the broker's processes, if --pid is given.
    pub(crate) fn sample_broker(&self) -> anyhow::Result<Option<ProcessSample>> {
        let mut together: Option<ProcessSample> = None;
        for pid in &self.args.pid {
            let sample = process::sample(*pid)?;
            let Some(sum) = &mut together else {
                together = Some(sample);
                continue;
            };
            sum.cpu_seconds += sample.cpu_seconds;
            sum.resident_bytes += sample.resident_bytes;
            sum.resident_bytes_peak += sample.resident_bytes_peak;
            sum.written_bytes = sum
                .written_bytes
                .zip(sample.written_bytes)
                .map(|(sum, more)| sum + more);
        }
        Ok(together)
    }

    /// Resource use of the broker's processes since a sample, if --pid is given.
    pub(crate) fn broker_use(
        &self,
        before: Option<ProcessSample>,
        messages: u64,
    ) -> anyhow::Result<Option<ProcessUse>> {
        let samples = before.zip(self.sample_broker()?);
        Ok(samples.map(|(before, after)| ProcessUse::between(before, after, messages)))
    }

    /// Prints a progress line, unless --quiet is given.
    pub(crate) fn progress(&self, line: impl FnOnce() -> String) {
        if !self.args.quiet {
            eprintln!("{}", line());
        }
    }

    /// Deletes the persistent sessions of this run from the broker.
    pub(crate) async fn forget_sessions(&self, role: char, count: usize) {
        for number in 0..count {
            let identity = self.identity(role, number, false);
            // Ignore errors: the measurement is complete, even if a session remains.
            if let Ok(client) = Client::connect(&self.target(number), &identity).await {
                let _ = client.disconnect().await;
            }
        }
    }
}
