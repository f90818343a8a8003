//! Clients that compare the acknowledged messages with the delivered ones.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::Client;
use mqtt_codec::ProtocolVersion::{V3_1_1, V5};
use promises::{Clients, Run, Stream, look};
use tokio::runtime::Runtime;
use tokio::sync::watch;

use crate::support::sandbox::{PATIENCE, Sandbox, eventually};

const STREAMS: [Stream; 2] = [("load/one", 1, V3_1_1), ("load/two", 2, V5)];
const RETAINED: &str = "load/state";
/// Pause between two messages of a publisher, and before a connection. The nodes share the
/// processors with Kubernetes.
const PAUSE: Duration = Duration::from_millis(500);
const QUEUED: usize = 200;
const ABSENT_CLIENT: &str = "flotilla sub -c -i absent -x 3600 -t queued -q 1";

/// Publishers and subscribers that reconnect until `judge` ends them.
pub(super) struct Load {
    clients: Clients,
    address: SocketAddr,
    runtime: Runtime,
}

impl Load {
    pub(super) fn start(address: SocketAddr) -> Result<Self> {
        let runtime = Runtime::new()?;
        let clients = eventually(|| {
            let (stop, over) = watch::channel(false);
            let run = Run {
                pause: PAUSE,
                dial: Arc::new(|address| Box::pin(connect_slowly(address))),
                ..Run::new(watch::channel(address).1, over)
            };
            runtime.block_on(Clients::start(|_| run.clone(), stop, &STREAMS, &[RETAINED]))
        })?;
        let load = Self {
            clients,
            address,
            runtime,
        };
        load.expect_progress()?;
        Ok(load)
    }

    fn acknowledged(&self) -> usize {
        self.clients.run().history().totals().0
    }

    /// Waits until further messages are acknowledged.
    pub(super) fn expect_progress(&self) -> Result<()> {
        let enough = self.acknowledged() + 10;
        eventually(|| {
            ensure!(self.acknowledged() >= enough, "no messages are acknowledged");
            Ok(())
        })
    }

    /// Checks that every acknowledged message has arrived, in order, and with QoS 2 only once.
    pub(super) fn judge(self) -> Result<()> {
        self.expect_progress()?;
        println!("{} messages were acknowledged", self.acknowledged());
        self.runtime.block_on(self.clients.judge(async |run: &Run| {
            let has_looked = async || {
                let found = look(self.address, RETAINED).await;
                found
                    .map(|found| run.history().found_retained(RETAINED, found))
                    .is_ok()
            };
            harness::wait_for(has_looked, PATIENCE).await
        }))
    }
}

async fn connect_slowly(address: SocketAddr) -> Result<Client> {
    tokio::time::sleep(PAUSE).await;
    Client::open(address).await
}

/// Queues numbered messages for an absent client. Unlike a load, this suits procedures that go back
/// to an earlier state.
pub(super) fn queue_messages(sandbox: &Sandbox, address: SocketAddr) -> Result<()> {
    sandbox.wait_for(&format!("{ABSENT_CLIENT} -h {address} -E"))?;
    sandbox
        .shell(&format!(
            "seq {QUEUED} | flotilla pub -h {address} -t queued -q 1 -l"
        ))
        .map(drop)
}

/// Checks that the absent client gets these messages.
pub(super) fn expect_queued(sandbox: &Sandbox, address: SocketAddr) -> Result<()> {
    sandbox.wait_for(&format!("flotilla pub -h {address} -t probe -q 1 -m open"))?;
    let received = sandbox.shell(&format!("{ABSENT_CLIENT} -h {address} -C {QUEUED} -W 60"))?;
    ensure!(
        received.lines().eq((1..=QUEUED).map(|number| number.to_string())),
        "{received}"
    );
    Ok(())
}
