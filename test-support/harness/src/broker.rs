//! One broker process for a test: start, kill, restart, stop. `Client` speaks MQTT to it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use tempfile::TempDir;

use crate::LIMIT;
use crate::certificate::Certificate;
use crate::companions;
use crate::process::{PAUSE, Process, tail};
use crate::program::program;
use crate::wait::wait_for;

const START_LIMIT: Duration = Duration::from_secs(30);
/// Log line of a broker that had to cut its shutdown short.
pub(crate) const UNFINISHED: &str = "not everything stopped within";
const STOP_LIMIT: Duration = Duration::from_secs(20);

/// Options for starting a broker. The default listens on loopback, for plain MQTT and WebSocket.
#[derive(Clone, Debug, Default)]
pub struct BrokerOptions {
    /// Flags added at the end of the command line.
    pub extra_args: Vec<String>,
    /// The text of a configuration file to be passed with `--config`.
    pub config: Option<String>,
    /// Adds listeners for MQTT over TLS and secure WebSocket, with a certificate for `localhost`.
    pub tls: bool,
    /// Data directory. The default is a temporary one, removed with the broker.
    pub data_dir: Option<PathBuf>,
    /// Environment variables added to the inherited ones.
    pub env: Vec<(String, String)>,
    /// Ignores `FLOTILLA_BROKER_NODES`. The test depends on a single process or on several shards.
    pub alone: bool,
}

impl BrokerOptions {
    /// The default options, for a test that never runs in a cluster.
    pub fn alone() -> Self {
        Self {
            alone: true,
            ..Self::default()
        }
    }
}

/// A running broker. It ends with this value, and also when the test process dies.
#[derive(Debug)]
pub struct Broker {
    options: BrokerOptions,
    program: PathBuf,
    files: TempDir,
    data_dir: PathBuf,
    certificate: Option<Certificate>,
    listening: BTreeMap<String, SocketAddr>,
    process: Option<Process>,
    /// The other nodes of its cluster. Usually there are none.
    companions: Vec<Broker>,
}

impl Broker {
    /// Starts the built `flotilla` and waits until it is ready for clients.
    pub fn start(mut options: BrokerOptions) -> Result<Broker> {
        let companions = companions::start(&mut options)?;
        let files = TempDir::with_prefix("flotilla-test-").context("creating a directory for the broker")?;
        let data_dir = options
            .data_dir
            .clone()
            .unwrap_or_else(|| files.path().join("data"));
        let certificate = match options.tls {
            true => Some(Certificate::create(files.path())?),
            false => None,
        };
        if let Some(config) = &options.config {
            std::fs::write(files.path().join("flotilla.toml"), config)
                .context("writing the configuration")?;
        }
        let program = program()?;
        let mut broker = Broker {
            options,
            program,
            files,
            data_dir,
            certificate,
            listening: BTreeMap::new(),
            process: None,
            companions,
        };
        broker.launch()?;
        Ok(broker)
    }

    /// Starts a broker with the text of a configuration file, and the default options.
    pub fn with_config(config: impl Into<String>) -> Result<Broker> {
        Broker::start(BrokerOptions {
            config: Some(config.into()),
            ..BrokerOptions::default()
        })
    }

    /// Starts the broker again on the same data and, where they are still free, the same addresses.
    /// A broker that still runs is killed first.
    pub fn restart(&mut self) -> Result<()> {
        self.kill9();
        if self.launch().is_err() {
            self.listening.clear();
            self.launch()?;
        }
        Ok(())
    }

    /// Kills the process (SIGKILL) and waits until it is gone.
    pub fn kill9(&mut self) {
        if let Some(process) = self.process.take() {
            process.kill();
        }
    }

    /// Asks the process to stop (SIGTERM) and waits until it has.
    pub fn stop(&mut self) -> Result<ExitStatus> {
        let process = self.process.take().context("the broker is not running")?;
        process.signal("TERM")?;
        match process.ended(STOP_LIMIT)? {
            Some(_) if self.log().contains(UNFINISHED) => {
                Err(self.with_log(anyhow!("the broker had to cut its shutdown short")))
            }
            Some(status) => Ok(status),
            None => Err(self.with_log(anyhow!(
                "the broker did not stop within {STOP_LIMIT:?} of SIGTERM"
            ))),
        }
    }

    /// Has the broker reload users, keys and rules (SIGHUP). Does not wait for the reload.
    pub fn reload(&self) -> Result<()> {
        self.companions.iter().try_for_each(Broker::reload)?;
        self.process
            .as_ref()
            .context("the broker is not running")?
            .signal("HUP")
    }

    /// This broker, and the other nodes of its cluster.
    pub fn nodes(&self) -> impl Iterator<Item = &Broker> {
        std::iter::once(self).chain(&self.companions)
    }

    /// Whether the process is alive.
    pub fn is_running(&mut self) -> bool {
        self.process.as_mut().is_some_and(Process::is_running)
    }

    /// The process id, for reading its memory use.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Process::pid)
    }

    /// Address of the plain MQTT listener.
    pub fn mqtt_addr(&self) -> SocketAddr {
        self.address("mqtt")
    }

    /// Address of the listener for MQTT over WebSocket.
    pub fn ws_addr(&self) -> SocketAddr {
        self.address("ws")
    }

    /// Address of the listener for MQTT over TLS; only with `tls`.
    pub fn mqtts_addr(&self) -> SocketAddr {
        self.address("mqtts")
    }

    /// Address of the listener for MQTT over secure WebSocket; only with `tls`.
    pub fn wss_addr(&self) -> SocketAddr {
        self.address("wss")
    }

    /// Address of the admin listener: `/metrics`, `/livez` and `/readyz`.
    pub fn admin_addr(&self) -> SocketAddr {
        self.address("admin")
    }

    /// Address of the listener with this name in the configuration.
    pub fn address(&self, name: &str) -> SocketAddr {
        *self
            .listening
            .get(name)
            .unwrap_or_else(|| panic!("the broker has no listener {name}"))
    }

    /// Directory in which the broker keeps its data.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Certificate that clients of the TLS listeners must trust.
    pub fn certificate(&self) -> Option<&Certificate> {
        self.certificate.as_ref()
    }

    /// Everything the broker wrote to stderr since its first start.
    pub fn log(&self) -> String {
        std::fs::read(self.log_path())
            .map(|log| String::from_utf8_lossy(&log).into_owned())
            .unwrap_or_default()
    }

    /// Waits until the audit log has an event of this name whose line contains these words.
    pub async fn wait_audited(&self, event: &str, words: &[&str]) -> Result<()> {
        wait_for(async || is_audited(&self.log(), event, words), LIMIT)
            .await
            .with_context(|| format!("the audit log has no `{event}` with {words:?}:\n{}", self.log()))
    }

    /// Body of an HTTP GET on the admin listener; an error unless the status is 200.
    pub fn admin_get(&self, path: &str) -> Result<String> {
        Ok(test_tools::http::get(self.admin_addr(), path)?)
    }

    /// Value of the series with exactly this name and these labels.
    pub fn metric(&self, series: &str) -> Result<f64> {
        series_value(&self.admin_get("/metrics")?, series)
    }

    fn launch(&mut self) -> Result<()> {
        let deadline = Instant::now() + START_LIMIT;
        let log = File::options().create(true).append(true).open(self.log_path())?;
        let mut child = self
            .command()
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()
            .with_context(|| format!("starting {}", self.program.display()))?;
        let stdout = child.stdout.take().context("stdout is a pipe")?;
        self.process = Some(Process::guarded(child, self.files.path())?);
        let listening = Arc::new(Mutex::new(BTreeMap::new()));
        let seen = Arc::clone(&listening);
        // This thread reads on after the addresses are known, or the broker would block on a full
        // pipe.
        std::thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                if let Some((name, address)) = parse_listening(&line) {
                    seen.lock()
                        .unwrap_or_else(PoisonError::into_inner)
                        .insert(name, address);
                }
            }
        });
        match self.wait_until_ready(&listening, deadline) {
            Ok(found) => {
                self.listening = found;
                Ok(())
            }
            Err(error) => {
                self.kill9();
                Err(self.with_log(error))
            }
        }
    }

    fn wait_until_ready(
        &mut self,
        listening: &Mutex<BTreeMap<String, SocketAddr>>,
        deadline: Instant,
    ) -> Result<BTreeMap<String, SocketAddr>> {
        let expected: &[&str] = match self.options.tls {
            true => &["mqtt", "ws", "admin", "mqtts", "wss"],
            false => &["mqtt", "ws", "admin"],
        };
        loop {
            let found = listening.lock().unwrap_or_else(PoisonError::into_inner).clone();
            let missing: Vec<_> = expected
                .iter()
                .filter(|name| !found.contains_key(**name))
                .collect();
            if let Some(admin) = found.get("admin")
                && missing.is_empty()
                && test_tools::http::get(*admin, "/readyz?exclude=open").is_ok()
            {
                return Ok(found);
            }
            if !self.is_running() {
                bail!("the broker ended before it was ready");
            }
            if Instant::now() > deadline {
                bail!("the broker was not ready within {START_LIMIT:?}; listeners not seen: {missing:?}");
            }
            std::thread::sleep(PAUSE);
        }
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        // A variable, since upgrade tests also start versions without the flag `--no-config`.
        command.arg("start").env("FLOTILLA_NO_CONFIG", "1");
        let mut names = vec!["mqtt", "ws", "admin"];
        if let Some(certificate) = &self.certificate {
            names.extend(["mqtts", "wss"]);
            command
                .arg("--cert")
                .arg(&certificate.chain_path)
                .arg("--key")
                .arg(&certificate.key_path);
        }
        for name in names {
            let address = self
                .listening
                .get(name)
                .map_or("127.0.0.1:0".to_owned(), SocketAddr::to_string);
            command.arg(format!("--{name}")).arg(address);
        }
        command.arg("--data-dir").arg(&self.data_dir);
        if self.options.config.is_some() {
            command
                .arg("--config")
                .arg(self.files.path().join("flotilla.toml"));
        }
        command.args(&self.options.extra_args);
        command.envs(self.options.env.iter().map(|(name, value)| (name, value)));
        command
    }

    fn log_path(&self) -> PathBuf {
        self.files.path().join("stderr.log")
    }

    fn with_log(&self, error: anyhow::Error) -> anyhow::Error {
        error.context(format!("end of the broker's log:\n{}", tail(&self.log())))
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.kill9();
        if std::thread::panicking() {
            eprintln!(
                "{:?}",
                self.with_log(anyhow!("a test failed while this broker ran"))
            );
        }
    }
}

/// Whether the audit log has an event of this name whose line contains these words.
pub fn is_audited(log: &str, event: &str, words: &[&str]) -> bool {
    let event = format!("event=\"{event}\"");
    log.lines().any(|line| {
        let audited = line.contains(" audit: ") && line.contains(&event);
        audited && words.iter().all(|word| line.contains(word))
    })
}

/// Value of a series in a page of metrics.
pub(crate) fn series_value(page: &str, series: &str) -> Result<f64> {
    let value = page
        .lines()
        .find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    Ok(value
        .with_context(|| format!("the metric {series} is missing"))?
        .parse()?)
}

/// Parses `listening <name> <protocol> <address>`.
fn parse_listening(line: &str) -> Option<(String, SocketAddr)> {
    let mut words = line.split_whitespace();
    if words.next()? != "listening" {
        return None;
    }
    let name = words.next()?.to_owned();
    let _protocol = words.next()?;
    Some((name, words.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listening_lines_name_a_listener_and_its_address() {
        let (name, address) = parse_listening("listening mqtt tcp 127.0.0.1:1883").unwrap();
        assert_eq!((name.as_str(), address.port()), ("mqtt", 1883));
        assert!(parse_listening("listening mqtt tcp nowhere").is_none());
        assert!(parse_listening("ready").is_none());
    }
}
