//! The simulated network between nodes: turmoil's TCP below `transport`.

use std::io;
use std::net::{IpAddr, Ipv4Addr};

use transport::{Accepted, BoxFuture, Incoming, Io, Net, Proof};
use turmoil::net::{TcpListener, TcpStream};

use crate::digest::Digested;
use crate::firewall::{Firewall, Guarded};
use crate::uplink::Uplink;

/// Connects and listens as the simulated host whose code is running.
pub(crate) struct SimulatedNet {
    pub(crate) firewall: Firewall,
    pub(crate) uplink: Uplink,
}

impl Net for SimulatedNet {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Io>>> {
        Box::pin(async move {
            let stream = TcpStream::connect(address).await?;
            Ok(self.uplink.carry(Digested::new(stream)?))
        })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Incoming>>> {
        Box::pin(async move {
            let (_, port) = address.rsplit_once(':').ok_or(io::ErrorKind::InvalidInput)?;
            let port: u16 = port.parse().map_err(|_| io::ErrorKind::InvalidInput)?;
            let listener = TcpListener::bind((IpAddr::V4(Ipv4Addr::UNSPECIFIED), port)).await?;
            let incoming = SimulatedIncoming {
                listener,
                address: address.to_owned(),
                firewall: self.firewall.clone(),
                uplink: self.uplink.clone(),
            };
            Ok(Box::new(incoming) as Box<dyn Incoming>)
        })
    }
}

struct SimulatedIncoming {
    listener: TcpListener,
    address: String,
    firewall: Firewall,
    uplink: Uplink,
}

impl Incoming for SimulatedIncoming {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(async move {
            let (stream, peer) = self.listener.accept().await?;
            let stream = Guarded(Digested::new(stream)?, self.firewall.clone());
            Ok((self.uplink.carry(stream), peer.to_string(), Proof::none()))
        })
    }

    fn local_address(&self) -> String {
        self.address.clone()
    }
}
