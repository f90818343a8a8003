//! Runs ureq on a connection that `Endpoint` has opened. That way it has the TLS settings of the
//! other commands, and its errors say what to check.

use std::io::ErrorKind;
use std::sync::Mutex;

use ureq::config::Config;
use ureq::http::Uri;
use ureq::unversioned::resolver::{ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport,
};
use ureq::{Agent, Error};

use super::endpoint::Stream;

const BUFFER_BYTES: usize = 128 << 10;

/// An agent for one request on this connection.
pub(super) fn agent(stream: Box<dyn Stream>) -> Agent {
    let config = Config::builder()
        .http_status_as_error(false)
        .max_redirects(0)
        .proxy(None);
    Agent::with_parts(config.build(), Opened(Mutex::new(Some(stream))), NoLookup)
}

#[derive(Debug)]
struct Opened(Mutex<Option<Box<dyn Stream>>>);

impl Connector for Opened {
    type Out = Connection;

    fn connect(&self, _: &ConnectionDetails<'_>, _: Option<()>) -> Result<Option<Connection>, Error> {
        let stream = self.0.lock().ok().and_then(|mut stream| stream.take());
        let buffers = LazyBuffers::new(BUFFER_BYTES, BUFFER_BYTES);
        Ok(stream.map(|stream| Connection { stream, buffers }))
    }
}

#[derive(Debug)]
struct NoLookup;

impl Resolver for NoLookup {
    fn resolve(&self, _: &Uri, _: &Config, _: NextTimeout) -> Result<ResolvedSocketAddrs, Error> {
        Ok(self.empty())
    }
}

/// The timeouts are those of the socket.
#[derive(Debug)]
struct Connection {
    stream: Box<dyn Stream>,
    buffers: LazyBuffers,
}

impl Transport for Connection {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, _: NextTimeout) -> Result<(), Error> {
        self.stream.write_all(&self.buffers.output()[..amount])?;
        Ok(self.stream.flush()?)
    }

    fn await_input(&mut self, _: NextTimeout) -> Result<bool, Error> {
        let amount = loop {
            match self.stream.read(self.buffers.input_append_buf()) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // ureq would take this error for the end of a body without a length.
                Err(error) if is_abrupt_end(error.kind()) => return Err(Error::BodyStalled),
                read => break read?,
            }
        };
        self.buffers.input_appended(amount);
        Ok(amount > 0)
    }

    fn is_open(&mut self) -> bool {
        false
    }
}

/// Whether the connection was reset, or its TLS has ended unannounced.
fn is_abrupt_end(kind: ErrorKind) -> bool {
    matches!(
        kind,
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::ConnectionAborted
    )
}
