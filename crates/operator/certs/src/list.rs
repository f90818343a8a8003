//! `flotilla certs list`: the certificates of a directory with their expiry.

use std::process::ExitCode;

use anyhow::{Result, ensure};
use pem_file::CertificateFields;
use serde_json::{Value, json};
use time::OffsetDateTime;

use super::{DAY_S, Directory, Entry, date, print};
use terminal::Output;
use terminal::exit_code;
use terminal::{plain, table};

pub(super) fn run(directory: &Directory, format: Output, now: OffsetDateTime) -> Result<ExitCode> {
    let entries = directory.entries()?;
    ensure!(!entries.is_empty(), directory.no_certificates());
    let now_s = now.unix_timestamp();
    let read: Vec<_> = entries
        .iter()
        .map(|entry| (entry, directory.read(entry)))
        .collect();
    match format {
        Output::Table => {
            let rows = read.iter().map(|(entry, fields)| row(entry, fields, now_s));
            print(table(["NAME", "EXPIRES", "DAYS LEFT", "FOR"], rows.collect()).trim_end());
        }
        Output::Json => {
            let items: Vec<_> = read
                .iter()
                .map(|(entry, fields)| item(entry, fields, now_s))
                .collect();
            print(&format!("{:#}", json!({ "items": items })));
        }
    }
    let are_valid = read
        .iter()
        .all(|(_, fields)| fields.as_ref().is_ok_and(|fields| fields.not_after_s > now_s));
    Ok(exit_code(are_valid))
}

fn row(entry: &Entry, fields: &Result<CertificateFields>, now_s: i64) -> [String; 4] {
    let name = entry.to_string();
    match fields {
        Ok(fields) => {
            let left = match fields.not_after_s - now_s {
                ..=0 => "expired".to_owned(),
                left_s => (left_s / DAY_S).to_string(),
            };
            [name, date(fields.not_after_s), left, entry.purpose(fields)]
        }
        Err(error) => [name, "-".to_owned(), "-".to_owned(), plain(&error.to_string())],
    }
}

fn item(entry: &Entry, fields: &Result<CertificateFields>, now_s: i64) -> Value {
    match fields {
        Ok(fields) => json!({
            "name": entry.to_string(),
            "subject": fields.subject,
            "hosts": fields.hosts,
            "not_after_s": fields.not_after_s,
            "expires_in_s": fields.not_after_s - now_s,
        }),
        Err(error) => json!({ "name": entry.to_string(), "problem": error.to_string() }),
    }
}
