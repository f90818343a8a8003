//! `flotilla certs renew`: signs certificates again for a new period. An authority keeps its name
//! and key, so its old and its new certificate verify the same certificates.

use std::collections::{BTreeMap, btree_map};

use anyhow::{Result, ensure};
use pem_file::{CertificateFields, PemFile};
use time::OffsetDateTime;

use super::arguments::RenewArguments;
use super::authority::{Authority, Request, new_key};
use super::directory::{is_present, write_public};
use super::{Directory, Entry, print, report, revoke};

pub(super) fn run(directory: &Directory, arguments: &RenewArguments, now: OffsetDateTime) -> Result<()> {
    let _lock = directory.lock()?;
    // Everything is checked first, so that a wrong file does not leave the work half done.
    let mut due = BTreeMap::new();
    for entry in due_entries(directory, arguments, now)? {
        let (authority, signed) = match due.entry(entry.issuer()) {
            btree_map::Entry::Occupied(known) => known.into_mut(),
            btree_map::Entry::Vacant(new) => {
                new.insert((Authority::open(directory, entry.issuer(), now)?, Vec::new()))
            }
        };
        if entry.is_authority() {
            check_authority(directory, &entry, arguments)?;
        }
        signed.push((authority.read_issued(&entry)?, entry));
    }
    if due.is_empty() {
        print("No certificate is due.");
        return Ok(());
    }
    for (mut authority, signed) in due.into_values() {
        for (fields, entry) in signed {
            renew(directory, &mut authority, &entry, fields, arguments)?;
        }
    }
    print(
        "\nNodes that read this directory load the files by themselves. Copy them to other nodes and clients.",
    );
    Ok(())
}

fn due_entries(directory: &Directory, arguments: &RenewArguments, now: OffsetDateTime) -> Result<Vec<Entry>> {
    let mut entries = directory.entries()?;
    ensure!(!entries.is_empty(), directory.no_certificates());
    if arguments.names.is_empty() {
        entries.retain(|entry| !entry.is_authority());
    } else {
        entries = directory.select(&entries, &arguments.names)?;
    }
    let Some(within) = arguments.within else {
        return Ok(entries);
    };
    let mut due = Vec::new();
    for entry in entries {
        if directory.read(&entry)?.not_after_s - now.unix_timestamp() <= i64::from(within.as_secs_u32()) {
            due.push(entry);
        }
    }
    Ok(due)
}

fn check_authority(directory: &Directory, entry: &Entry, arguments: &RenewArguments) -> Result<()> {
    ensure!(
        !arguments.new_keys,
        "a new key for `{entry}` would invalidate all its certificates: leave out --new-keys, or create a \
         new authority in another directory (--dir)"
    );
    let path = directory.certificate(entry);
    ensure!(
        PemFile::read(&path)?.certificates()?.len() == 1,
        "{} holds several authorities, and a renewal would drop the others: move them to another file",
        path.display()
    );
    Ok(())
}

fn renew(
    directory: &Directory,
    authority: &mut Authority,
    entry: &Entry,
    fields: CertificateFields,
    arguments: &RenewArguments,
) -> Result<()> {
    let mut request = Request::from(fields);
    request.days = arguments.days.unwrap_or(request.days);
    let key = arguments.new_keys.then(new_key).transpose()?;
    if let Some(key) = &key {
        request.public_key = key.public_key_raw().to_vec();
    }
    if let Entry::Client(_) = entry {
        keep_for_revocation(directory, entry)?;
    }
    // The revocation list expires with its authority.
    let revocations = (*entry == Entry::Ca)
        .then(|| revoke::read_list(directory))
        .transpose()?;
    authority.issue(entry, &request, key.as_ref())?;
    report("renewed", directory, entry)?;
    if let Some(revocations) = revocations {
        authority.write_revocations(&revocations)?;
        print(&format!("renewed  {}", directory.revocation_list().display()));
    }
    Ok(())
}

fn keep_for_revocation(directory: &Directory, entry: &Entry) -> Result<()> {
    let earlier = directory.earlier_certificates(entry);
    let mut text = text_file::read_regular(&directory.certificate(entry))?;
    if is_present(&earlier) {
        text += &text_file::read_regular(&earlier)?;
    }
    write_public(&earlier, &text)
}
