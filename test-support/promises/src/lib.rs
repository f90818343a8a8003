//! Load that records what the broker acknowledged and delivered, and the oracle that checks it.

mod clients;
pub mod oracle;
mod payload;
mod publisher;
mod retained;
mod subscriber;

use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Result, bail};
use harness::{Certificate, Client, ConnectOptions};
use mqtt_codec::{ProtocolVersion, ReasonCode};
use tokio::net::TcpStream;
use tokio::sync::watch;

pub use clients::{Clients, Stream};
pub use payload::{number_of, of_number as payload_of};
pub use publisher::Publisher;
pub use retained::{RetainedWriter, look, look_on};
pub use subscriber::Subscriber;

use oracle::History;

/// Shared state of all clients in a run: the broker's address, the end of the run, and the history.
#[derive(Clone)]
pub struct Run {
    /// The broker's address. It changes if a restarted broker listens elsewhere.
    pub address: watch::Receiver<SocketAddr>,
    /// True when publishers should stop.
    pub over: watch::Receiver<bool>,
    /// Everything that was sent, acknowledged and received.
    pub history: Arc<Mutex<History>>,
    /// Opens connections: over TCP, or over a simulated network.
    pub dial: Dial,
    /// Pause between two messages of a publisher. It keeps the load below a queue's limit while the
    /// reader is away.
    pub pause: Duration,
}

/// Opens a connection to the broker at this address.
pub type Dial = Arc<dyn Fn(SocketAddr) -> Pin<Box<dyn Future<Output = Result<Client>> + Send>> + Send + Sync>;

/// Opens connections over TCP.
pub fn over_tcp() -> Dial {
    Arc::new(|address| Box::pin(Client::open(address)))
}

/// Opens connections over TLS, to servers with this certificate.
pub fn over_tls(certificate: &Certificate) -> Result<Dial> {
    let connector = certificate.connector()?;
    Ok(Arc::new(move |address| {
        let connector = connector.clone();
        Box::pin(async move {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            let handshake = connector.connect("localhost".try_into()?, stream);
            Ok(Client::on(
                tokio::time::timeout(harness::LIMIT, handshake).await??,
            ))
        })
    }))
}

impl Run {
    /// Locks the history.
    pub fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A run over TCP, with a load that a test machine can handle.
    pub fn new(address: watch::Receiver<SocketAddr>, over: watch::Receiver<bool>) -> Self {
        Run {
            address,
            over,
            history: Arc::default(),
            dial: over_tcp(),
            pause: Duration::from_millis(1),
        }
    }

    fn is_over(&self) -> bool {
        *self.over.borrow()
    }
}

/// A client id, and whether the broker has promised it a session.
pub(crate) struct Identity {
    pub(crate) client_id: String,
    pub(crate) version: ProtocolVersion,
    has_session: bool,
    /// The connected node, until the client leaves deliberately.
    connected_to: Option<SocketAddr>,
}

impl Identity {
    pub(crate) fn new(client_id: &str, version: ProtocolVersion) -> Self {
        Identity {
            client_id: client_id.to_owned(),
            version,
            has_session: false,
            connected_to: None,
        }
    }

    /// Connects with a persistent session. A missing session is recorded as a broken promise.
    pub(crate) async fn connect(&mut self, run: &Run) -> Result<Client> {
        if let Some(node) = self.connected_to.take() {
            run.history().disconnected(&self.client_id, node);
        }
        let address = *run.address.borrow();
        let options = ConnectOptions::new(self.version, self.client_id.as_str()).persistent();
        let mut client = (run.dial)(address).await?;
        let connack = client.handshake(options).await?;
        if connack.reason_code != ReasonCode::Success {
            bail!("refused: {:?}", connack.reason_code);
        }
        if self.has_session && !connack.session_present {
            run.history().session_lost(&self.client_id);
        }
        self.has_session = true;
        self.connected_to = Some(address);
        Ok(client)
    }

    /// Records that the client ends its connection deliberately.
    pub(crate) fn leaves(&mut self) {
        self.connected_to = None;
    }
}
