//! `flotilla certs revoke`: puts the certificates of clients on the revocation list.

use anyhow::{Context, Result};
use pem_file::{PemFile, Revocation};
use time::OffsetDateTime;

use super::authority::Authority;
use super::directory::is_present;
use super::{Directory, Entry, print};

pub(super) fn run(directory: &Directory, names: &[String], now: OffsetDateTime) -> Result<()> {
    let _lock = directory.lock()?;
    let mut clients = directory.entries()?;
    clients.retain(|entry| matches!(entry, Entry::Client(_)));
    let clients = directory
        .select(&clients, names)
        .context("looking for the client to revoke")?;
    let authority = Authority::open(directory, Entry::Ca, now)?;
    let mut list = read_list(directory)?;
    for client in &clients {
        let mut certificates = vec![authority.read_issued(client)?];
        let earlier = directory.earlier_certificates(client);
        if is_present(&earlier) {
            certificates.extend(PemFile::read(&earlier)?.certificate_fields()?);
        }
        list.extend(certificates.into_iter().map(|fields| Revocation {
            serial: fields.serial,
            since_s: now.unix_timestamp(),
        }));
    }
    authority.write_revocations(&list)?;
    for client in &clients {
        // Otherwise `create` or `renew` would sign the same key again.
        let files = [
            directory.key(client),
            directory.earlier_certificates(client),
            directory.certificate(client),
        ];
        for file in files.iter().filter(|file| is_present(file)) {
            std::fs::remove_file(file).with_context(|| format!("removing {}", file.display()))?;
        }
        print(&format!("revoked  {client}"));
    }
    print(&format!(
        "\nCopy {} to nodes that do not read this directory.\n\
         A connected client stays connected until: flotilla ctl clients disconnect CLIENT_ID",
        directory.revocation_list().display()
    ));
    Ok(())
}

/// Reads the revocation list. A missing one is an error: a new list would admit revoked clients.
pub(super) fn read_list(directory: &Directory) -> Result<Vec<Revocation>> {
    let path = directory.revocation_list();
    let read = || match &PemFile::read(&path)?.revocation_lists()?[..] {
        [list] => Revocation::parse_list(list).with_context(|| format!("{} is damaged", path.display())),
        _ => anyhow::bail!("{} holds the lists of several authorities", path.display()),
    };
    read().context("restore the revocation list from a node or a backup")
}
