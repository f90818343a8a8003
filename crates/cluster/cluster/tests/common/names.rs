//! An in-memory network with node names, whose resolver keeps returning outdated addresses.

use std::io;
use std::net::SocketAddr;

use memory_net::MemoryNode;
use transport::{BoxFuture, Incoming, Io, Net};

/// Resolves `node-N:7883` to the first address of node N, always.
pub(crate) struct StaleNames(pub(crate) MemoryNode);

/// The address on which node N listens at first.
pub(crate) fn first_address(number: usize) -> String {
    format!("10.0.0.{number}:7883")
}

impl Net for StaleNames {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Io>>> {
        Box::pin(async move {
            let name = address.split(':').next().unwrap_or_default();
            let number = name.strip_prefix("node-").and_then(|number| number.parse().ok());
            let number = number.ok_or_else(|| io::Error::other(format!("{address} is no name")))?;
            self.0.connect(&first_address(number)).await
        })
    }

    fn connect_at<'a>(
        &'a self,
        at: SocketAddr,
        _address: &'a str,
    ) -> Option<BoxFuture<'a, io::Result<Box<dyn Io>>>> {
        Some(Box::pin(async move { self.0.connect(&at.to_string()).await }))
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Incoming>>> {
        self.0.listen(address)
    }
}
