//! Payloads that many sessions wait for. A backup has each of them once: later lines name it by its
//! digest.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::{Seek, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::Context;
use aws_lc_rs::digest::{SHA256, digest};
use serde_json::Value;

use super::backup_lines::{BackupLine, BackupLines};

/// The key of a line that has the digest of its `payload` text.
const KEY: &str = "payload_sha256";
/// Shorter payloads are repeated.
const NAMED_BYTES_MIN: usize = 1024;

/// The payloads that a backup has so far.
#[derive(Default)]
pub(super) struct Written(HashSet<String>);

impl Written {
    /// Names the payload of a line, and removes it if an earlier line has it.
    pub(super) fn shorten(&mut self, line: &mut Value) {
        let payload = line["message"]["payload"].as_str();
        let Some(payload) = payload.filter(|payload| payload.len() >= NAMED_BYTES_MIN) else {
            return;
        };
        let name = hex::encode(digest(&SHA256, payload.as_bytes()));
        if let (false, Some(message)) = (self.0.insert(name.clone()), line["message"].as_object_mut()) {
            message.remove("payload");
        }
        line[KEY] = name.into();
    }
}

/// The payloads of earlier lines, in a temporary file.
#[derive(Default)]
pub(super) struct Earlier {
    /// The payloads that later lines name. `None`: any, since the input cannot be read twice.
    wanted: Option<HashSet<String>>,
    file: Option<File>,
    places: HashMap<String, (u64, usize)>,
}

impl Earlier {
    pub(super) fn new(backup: Option<&Path>) -> anyhow::Result<Self> {
        let Some(path) = super::backup::named(backup).filter(|path| path.is_file()) else {
            return Ok(Self::default());
        };
        let mut lines = BackupLines::open(Some(path))?;
        let mut wanted = HashSet::new();
        while let Some(line) = lines.next_line()? {
            // An invalid line is reported when the restore reaches it.
            let value = line
                .text
                .contains(KEY)
                .then(|| line.parse::<Value>().ok())
                .flatten();
            let repeat = value.filter(|value| value["message"]["payload"].is_null());
            wanted.extend(repeat.and_then(|value| Some(value[KEY].as_str()?.to_owned())));
        }
        Ok(Self {
            wanted: Some(wanted),
            ..Self::default()
        })
    }

    /// Turns a line with a named payload into the form of the API. False: it has that form already.
    pub(super) fn complete(&mut self, line: &BackupLine, value: &mut Value) -> anyhow::Result<bool> {
        let Some(name) = value.as_object_mut().and_then(|line| line.remove(KEY)) else {
            return Ok(false);
        };
        let (Value::String(name), Some(message)) = (name, value["message"].as_object_mut()) else {
            return Err(line.wrong("`payload_sha256` has to be a text beside a `message`"));
        };
        if let Some(payload) = message.get("payload").and_then(Value::as_str) {
            self.keep(name, payload)
                .context("writing a payload to a temporary file: set TMPDIR")?;
            return Ok(true);
        }
        let Some((file, (offset, bytes))) = self.file.as_ref().zip(self.places.get(&name)) else {
            return Err(line.wrong("`payload` is missing, and no earlier line has this `payload_sha256`"));
        };
        let mut payload = vec![0; *bytes];
        file.read_exact_at(&mut payload, *offset)
            .context("reading a payload from a temporary file")?;
        message.insert("payload".to_owned(), String::from_utf8(payload)?.into());
        Ok(true)
    }

    fn keep(&mut self, name: String, payload: &str) -> std::io::Result<()> {
        if self.wanted.as_ref().is_some_and(|wanted| !wanted.contains(&name)) {
            return Ok(());
        }
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(tempfile::tempfile()?),
        };
        self.places.insert(name, (file.stream_position()?, payload.len()));
        file.write_all(payload.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn restored(backup: Option<&Path>, lines: &[Value]) -> anyhow::Result<Vec<Value>> {
        let mut earlier = Earlier::new(backup)?;
        let complete = |(number, value): (usize, &Value)| {
            let (place, text) = (format!("line {number}"), value.to_string());
            let mut value = value.clone();
            earlier.complete(&BackupLine { place, text }, &mut value)?;
            Ok(value)
        };
        (1..).zip(lines).map(complete).collect()
    }

    #[test]
    fn a_payload_is_written_once_and_restored_for_each_line() {
        let payloads = ["a".repeat(2000), "b".repeat(3000), "short".to_owned()];
        let lines = [0, 1, 2, 0, 2, 0].map(|number| json!({"message": {"payload": payloads[number]}}));
        let (mut written, mut short) = (Written::default(), lines.clone());
        short.iter_mut().for_each(|line| written.shorten(line));
        let text = short.each_ref().map(Value::to_string).join("\n");
        assert_eq!(text.matches(&payloads[0]).count(), 1);

        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(text.as_bytes()).unwrap();
        assert_eq!(restored(Some(file.path()), &short).unwrap(), lines);
        assert_eq!(restored(None, &short).unwrap(), lines);
        let error = restored(None, &short[1..]).unwrap_err().to_string();
        assert!(error.starts_with("line 3: `payload` is missing"), "{error}");
    }
}
