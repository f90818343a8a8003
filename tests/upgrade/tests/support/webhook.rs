//! The target of an HTTP integration. It accepts every request, and keeps the bodies.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::Result;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

type Bodies = Arc<Mutex<Vec<String>>>;

/// An HTTP server on the loopback interface. It runs until the test ends.
pub(crate) struct Webhook {
    pub(crate) address: SocketAddr,
    bodies: Bodies,
}

impl Webhook {
    /// Listens on a free port.
    pub(crate) async fn start() -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let webhook = Self {
            address: listener.local_addr()?,
            bodies: Bodies::default(),
        };
        let bodies = webhook.bodies.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(BufReader::new(stream), bodies.clone()));
            }
        });
        Ok(webhook)
    }

    /// The bodies of all requests, in the order of their arrival.
    pub(crate) fn bodies(&self) -> Vec<String> {
        self.bodies.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

async fn serve(mut stream: BufReader<TcpStream>, bodies: Bodies) -> Result<()> {
    let mut body = Vec::new();
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line).await? == 0 {
            return Ok(());
        }
        if let Some(length) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            body.resize(length.trim().parse()?, 0);
        } else if line == "\r\n" {
            stream.read_exact(&mut body).await?;
            let text = String::from_utf8(std::mem::take(&mut body))?;
            bodies.lock().unwrap_or_else(PoisonError::into_inner).push(text);
            stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await?;
        }
    }
}
