//! A blocking client for the part of the NATS protocol that the load needs. All answers arrive in
//! one inbox.

use std::io::{BufRead, BufReader, BufWriter, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

/// Time limit for each read and write.
const TIMEOUT: Duration = Duration::from_secs(5);
const BUFFER_BYTES: usize = 64 << 10;

pub(super) struct Client {
    reader: BufReader<TcpStream>,
    writer: BufWriter<TcpStream>,
    inbox: String,
    /// The last received message.
    line: String,
    payload: Vec<u8>,
}

pub(super) struct Message<'a> {
    pub(super) reply: Option<&'a str>,
    /// The message's headers, if it has any, and then its content.
    pub(super) payload: &'a [u8],
}

impl Client {
    /// Connects to a port on loopback. The name must be unique.
    pub(super) fn connect(port: u16, name: &str) -> Result<Self> {
        let stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        let mut writer = BufWriter::with_capacity(BUFFER_BYTES, stream.try_clone()?);
        let options = r#"{"verbose":false,"headers":true,"no_responders":true}"#;
        let inbox = format!("_INBOX.{name}");
        write!(writer, "CONNECT {options}\r\nSUB {inbox} 1\r\n")?;
        Ok(Self {
            reader: BufReader::with_capacity(BUFFER_BYTES, stream),
            writer,
            inbox,
            line: String::new(),
            payload: Vec::new(),
        })
    }

    /// Queues a message that is answered to the inbox.
    pub(super) fn request(&mut self, subject: &str, payload: &[u8]) -> Result<()> {
        write!(self.writer, "PUB {subject} {} {}\r\n", self.inbox, payload.len())?;
        self.writer.write_all(payload)?;
        Ok(self.writer.write_all(b"\r\n")?)
    }

    /// Queues the acknowledgement of the message with this reply subject.
    pub(super) fn acknowledge(&mut self, reply: &str) -> Result<()> {
        Ok(write!(self.writer, "PUB {reply} 0\r\n\r\n")?)
    }

    pub(super) fn flush(&mut self) -> Result<()> {
        Ok(self.writer.flush()?)
    }

    /// Whether bytes have been read that are not processed yet.
    pub(super) fn has_input(&self) -> bool {
        !self.reader.buffer().is_empty()
    }

    /// Returns the next message. Queued messages are sent before it waits.
    pub(super) fn receive(&mut self) -> Result<Message<'_>> {
        let numbers = loop {
            if !self.has_input() {
                self.flush()?;
            }
            self.line.clear();
            let read = self
                .reader
                .read_line(&mut self.line)
                .context("no answer from nats-server")?;
            ensure!(read > 0, "nats-server has closed the connection");
            match self.line.split_ascii_whitespace().next() {
                Some("MSG") => break 1,
                Some("HMSG") => break 2,
                Some("PING") => self.writer.write_all(b"PONG\r\n")?,
                Some("INFO") => {}
                _ => bail!("unexpected line from nats-server: {:?}", self.line),
            }
        };
        // MSG SUBJECT ID [REPLY] LENGTH. HMSG also has the length of its headers.
        let words: Vec<&str> = self.line.split_ascii_whitespace().collect();
        let length: usize = words[words.len() - 1]
            .parse()
            .context("the length of a message")?;
        self.payload.resize(length + 2, 0);
        self.reader.read_exact(&mut self.payload)?;
        Ok(Message {
            reply: (words.len() == 4 + numbers).then(|| words[3]),
            payload: &self.payload[..length],
        })
    }
}
