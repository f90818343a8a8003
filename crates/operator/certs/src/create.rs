//! `flotilla certs create`: adds the certificates and hosts that a directory lacks. Repeating the
//! command changes nothing.

use std::path::Path;

use anyhow::{Result, anyhow, ensure};
use config::Node;
use pem_file::quoted;
use time::OffsetDateTime;

use super::arguments::{self, CreateArguments};
use super::authority::{Authority, Request, new_key};
use super::directory::{create_folder, is_present};
use super::{Directory, Entry, print, report};
use access_lists::users;

/// 20 years. Devices in the field hold a copy of the authority, which is hard to replace.
const AUTHORITY_DAYS: i64 = 7305;
const LOOPBACK_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

pub(super) fn run(directory: &Directory, arguments: &CreateArguments, now: OffsetDateTime) -> Result<()> {
    let mut clients = arguments.clients.clone();
    if let Some(file) = &arguments.clients_from {
        clients.extend(read_names(file)?);
    }
    create_folder(directory.path)?;
    let _lock = directory.lock()?;
    let is_first = !is_present(&directory.certificate(&Entry::Server));
    let days = arguments.days;

    let mut ca = open_or_create(directory, Entry::Ca, days, now)?;
    if !arguments.nodes.is_empty() {
        let mut nodes_ca = open_or_create(directory, Entry::NodesCa, days, now)?;
        for node in &arguments.nodes {
            add(
                directory,
                &mut nodes_ca,
                &Entry::Node(node.name.clone()),
                &node.hosts,
                days,
            )?;
        }
    }
    let hosts = server_hosts(arguments, is_first);
    if !hosts.is_empty() || clients.is_empty() {
        add(directory, &mut ca, &Entry::Server, &hosts, days)?;
    }
    for client in clients {
        add(directory, &mut ca, &Entry::Client(client), &[], days)?;
    }
    if is_first {
        print(&format!(
            "\nEach private key is beside its certificate. Keep those of authorities secret, and back them up.\n\
             Next: flotilla start --certs {} --mqtts 0.0.0.0:8883",
            quoted(directory.path)
        ));
    }
    Ok(())
}

/// Reads one name per line, or the names in a table of users.
fn read_names(file: &Path) -> Result<Vec<String>> {
    let text = text_file::read(file)?;
    // Comments become empty lines, so that errors keep their line numbers.
    let lines = text.lines().map(|line| {
        if line.trim_start().starts_with('#') {
            ""
        } else {
            line
        }
    });
    let text = lines.collect::<Vec<_>>().join("\n");
    let table = users::names_in_table(&text).map_err(|error| anyhow!("{}, {error:#}", file.display()))?;
    let lines = text_file::lines(&text).map(|(number, line)| (number, line.trim().to_owned()));
    let entries = table.unwrap_or_else(|| lines.collect());
    let names = entries.iter().map(|(number, name)| {
        arguments::name(name).map_err(|problem| anyhow!("{}, line {number}: {problem}", file.display()))
    });
    let names = names.collect::<Result<Vec<_>>>()?;
    ensure!(
        !names.is_empty(),
        "{} names no client: write one name per line",
        file.display()
    );
    Ok(names)
}

fn server_hosts(arguments: &CreateArguments, is_first: bool) -> Vec<String> {
    let mut hosts = arguments.hosts.clone();
    if is_first {
        hosts.extend(LOOPBACK_HOSTS.map(str::to_owned));
        hosts.extend(arguments::host(&Node::default().shown_name()));
    }
    hosts.extend(arguments.nodes.iter().flat_map(|node| node.hosts.clone()));
    hosts
}

fn open_or_create<'a>(
    directory: &'a Directory,
    entry: Entry,
    days: i64,
    now: OffsetDateTime,
) -> Result<Authority<'a>> {
    if is_present(&directory.certificate(&entry)) {
        return Authority::open(directory, entry, now);
    }
    Authority::create(directory, &entry, days.max(AUTHORITY_DAYS), now)?;
    let authority = Authority::open(directory, entry.clone(), now)?;
    if entry == Entry::Ca {
        // Nodes watch the list from their start, so that the first revocation needs no restart.
        authority.write_revocations(&[])?;
    }
    report("created", directory, &entry)?;
    Ok(authority)
}

/// Creates a certificate, or adds hosts to an existing one.
fn add(
    directory: &Directory,
    authority: &mut Authority,
    entry: &Entry,
    hosts: &[String],
    days: i64,
) -> Result<()> {
    if is_present(&directory.certificate(entry)) {
        let mut request = Request::from(authority.read_issued(entry)?);
        if hosts.iter().all(|host| request.hosts.contains(host)) {
            return report("kept", directory, entry);
        }
        request.hosts = union(request.hosts, hosts);
        authority.issue(entry, &request, None)?;
        return report("extended", directory, entry);
    }
    let has_key = is_present(&directory.key(entry));
    let key = if has_key {
        directory.read_key(entry)?
    } else {
        new_key()?
    };
    let request = Request {
        subject: entry.short_name().to_owned(),
        hosts: union(Vec::new(), hosts),
        public_key: key.public_key_raw().to_vec(),
        days,
    };
    authority.issue(entry, &request, (!has_key).then_some(&key))?;
    report("created", directory, entry)
}

/// Appends the hosts that are not in the list yet.
fn union(mut hosts: Vec<String>, more: &[String]) -> Vec<String> {
    for host in more {
        if !hosts.contains(host) {
            hosts.push(host.clone());
        }
    }
    hosts
}
