//! The payloads of `pub`. A thread produces them, so that waiting for input does not delay pings.

use std::fs::File;
use std::io::{self, BufRead, Read};
use std::thread;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use mqtt_codec::PACKET_SIZE_MAX;
use tokio::sync::mpsc::{Receiver, Sender, channel};

use crate::arguments::PubArguments;

/// Most payloads that are read ahead.
const QUEUED_MAX: usize = 64;
const TOO_LARGE: &str = "an MQTT message must be smaller than 256 MiB";

/// Starts producing payloads. An error is the last item.
pub(crate) fn payloads(arguments: &PubArguments) -> Result<Receiver<Result<Bytes>>> {
    let (sender, receiver) = channel(QUEUED_MAX);
    if arguments.stdin_line {
        thread::spawn(move || send_lines(&sender));
        return Ok(receiver);
    }
    let payload = match &arguments.file {
        Some(path) => File::open(path)
            .map_err(Into::into)
            .and_then(read_all)
            .with_context(|| path.display().to_string())?,
        None if arguments.stdin_file => read_all(io::stdin()).context("standard input")?,
        None => arguments
            .message
            .clone()
            .unwrap_or_default()
            .into_encoded_bytes()
            .into(),
    };
    let count = arguments.repeat;
    thread::spawn(move || (0..count).try_for_each(|_| sender.blocking_send(Ok(payload.clone()))));
    Ok(receiver)
}

fn read_all(source: impl Read) -> Result<Bytes> {
    let mut bytes = Vec::new();
    source.take(PACKET_SIZE_MAX.into()).read_to_end(&mut bytes)?;
    ensure!(bytes.len() < PACKET_SIZE_MAX as usize, TOO_LARGE);
    Ok(bytes.into())
}

fn send_lines(sender: &Sender<Result<Bytes>>) {
    let mut input = io::stdin().lock();
    for number in 1_u64.. {
        let line =
            read_line(&mut input, number == 1).with_context(|| format!("standard input, line {number}"));
        let Some(line) = line.transpose() else { return };
        let has_failed = line.is_err();
        if sender.blocking_send(line).is_err() || has_failed {
            return;
        }
    }
}

/// Reads a line without its LF or CRLF, and the first one without a byte-order mark.
fn read_line(input: impl BufRead, is_first: bool) -> Result<Option<Bytes>> {
    let mut line = Vec::new();
    input.take(PACKET_SIZE_MAX.into()).read_until(b'\n', &mut line)?;
    ensure!(line.len() < PACKET_SIZE_MAX as usize, TOO_LARGE);
    if is_first {
        ensure!(
            !matches!(line[..], [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..]),
            "this is UTF-16. Convert it: iconv -f UTF-16 -t UTF-8"
        );
        if line.starts_with("\u{feff}".as_bytes()) {
            line.drain(..3);
        }
    }
    if line.is_empty() {
        return Ok(None);
    }
    if line.pop_if(|byte| *byte == b'\n').is_some() {
        line.pop_if(|byte| *byte == b'\r');
    }
    Ok(Some(line.into()))
}
