//! Prints the effective configuration as TOML with the origin of each value, and the reference of
//! all keys as Markdown.

use std::fmt::{self, Write};

use broker::config::{Mark, SectionReference};
use clap::{Args, Command};
use toml::{Table, Value};

use super::draft::{Setting, Target};
use super::keys::{self, INTEGRATIONS, LISTENERS, LISTS};
use super::{Loaded, Origin};
use crate::arguments::ConfigFlags;

const COMMENT_COLUMN: usize = 44;

impl fmt::Display for Loaded {
    /// The output is a valid configuration file, unless secrets are masked.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let effective = Table::try_from(&self.config).map_err(|_| fmt::Error)?;
        for (number, (section, target, values)) in tables(&effective).enumerate() {
            if number > 0 {
                writeln!(f)?;
            }
            match target {
                Target::Section(name) => writeln!(f, "[{name}]")?,
                Target::Integration(name) => writeln!(f, "[{INTEGRATIONS}.{name}]")?,
                _ => writeln!(f, "[[{}]]", section.name)?,
            }
            for (key, value, origin) in self.keys(section, target, values) {
                let line = value.map_or_else(
                    || format!("# {key} is not set"),
                    |value| format!("{key} = {value}"),
                );
                writeln!(f, "{line:COMMENT_COLUMN$} # {origin}")?;
            }
        }
        Ok(())
    }
}

/// The sections and blocks of a configuration with their values.
pub(super) fn tables(
    effective: &Table,
) -> impl Iterator<Item = (&'static SectionReference, Target<'_>, &Table)> {
    keys::sections().iter().flat_map(|section| {
        let values: Vec<_> = match (section.name, section_in(effective, section.name)) {
            (LISTENERS, Some(Value::Array(blocks))) => (0..).map(Target::Listener).zip(blocks).collect(),
            (_, Some(Value::Array(blocks))) => (0..).map(Target::Stream).zip(blocks).collect(),
            (INTEGRATIONS, Some(Value::Table(named))) => named
                .iter()
                .map(|(name, values)| (Target::Integration(name), values))
                .collect(),
            (name, other) => other
                .map(|values| (Target::Section(name), values))
                .into_iter()
                .collect(),
        };
        let values = values.into_iter();
        values.filter_map(move |(target, values)| Some((section, target, values.as_table()?)))
    })
}

/// Finds a section by its name. `cluster.tls` is nested in `cluster`.
fn section_in<'a>(effective: &'a Table, name: &str) -> Option<&'a Value> {
    match name.split_once('.') {
        None => effective.get(name),
        Some((outer, inner)) => effective.get(outer)?.get(inner),
    }
}

impl Loaded {
    /// The effective configuration for the API: every key with its value and origin. Secrets are
    /// masked.
    pub(crate) fn settings(&self) -> Vec<api::Setting> {
        let mut settings = Vec::new();
        let Ok(effective) = Table::try_from(&self.config) else {
            return settings;
        };
        for (section, target, values) in tables(&effective) {
            settings.extend(
                self.keys(section, target, values)
                    .map(|(key, value, origin)| api::Setting {
                        section: target.path("").trim_end_matches('.').to_owned(),
                        key: key.to_owned(),
                        value,
                        origin: origin.to_string(),
                    }),
            );
        }
        settings
    }

    /// The keys of a section or block, each with its shown value and its origin. An integration
    /// has only those of its kind.
    fn keys<'a>(
        &'a self,
        section: &'static SectionReference,
        target: Target<'a>,
        values: &'a Table,
    ) -> impl Iterator<Item = (&'static str, Option<String>, &'a Origin)> {
        let kind = match target {
            Target::Integration(name) => self.config.integrations.get(name).and_then(|entry| entry.kind),
            _ => None,
        };
        let keys = section
            .keys
            .iter()
            .filter(move |key| kind.is_none_or(|kind| key.is_for(kind)));
        keys.map(move |key| {
            let setting = self.setting(section.name, target, key.name);
            let value = values
                .get(key.name)
                .map(|value| keys::shown_in(section.name, key.name, value));
            (
                key.name,
                value,
                setting.map_or(&Origin::Default, |setting| &setting.origin),
            )
        })
    }

    /// The setting of a key, if a source has one.
    fn setting(&self, section: &'static str, target: Target<'_>, key: &'static str) -> Option<&Setting> {
        match target {
            Target::Section(_) => self.draft.settings.get(&(section, key)),
            Target::Listener(index) | Target::Stream(index) => {
                self.draft.blocks(section).get(index)?.keys.get(key)
            }
            Target::Integration(name) => self.draft.integrations.get(name)?.keys.get(key),
        }
    }
}

const INTRODUCTION: &str = "\
# Configuration

<!-- Generated by `flotilla check-config --reference`. Edit the comments on the keys in the source code instead. -->

Every key has a default: `flotilla start` without a configuration serves this machine only, with
MQTT on `127.0.0.1:1883`, MQTT over WebSocket on `127.0.0.1:8083`, and health, metrics, API and
dashboard on `127.0.0.1:9100`. Its data is in `./flotilla-data`.

## Example

```toml
[node]
data_dir = \"/var/lib/flotilla\"

[[listeners]]
protocol = \"tls\"
bind = \"0.0.0.0:8883\"
cert = \"/etc/flotilla/server.pem\"
key = \"/etc/flotilla/server.key\"

[auth]
password_file = \"/etc/flotilla/users\"

[access]
rules = \"/etc/flotilla/rules\"

[limits]
connections_max = 20000
connect_timeout = \"5s\"
packet_size_max = \"1MiB\"
```

| type | written as |
| --- | --- |
| duration | number with `ms`, `s`, `m`, `h`, `d` or `w`: `\"30s\"`, `\"1h30m\"` |
| size | number with `B`, `KiB`, `MiB`, `GiB`, `KB`, `MB` or `GB`: `\"64KiB\"` |

## Sources and precedence

The first source that sets a key wins:

| source | example |
| --- | --- |
| 1. [flags](#flags-of-flotilla-start) | `--mqtt 127.0.0.1:1884` |
| 2. environment variables | `FLOTILLA__LIMITS__CONNECTIONS_MAX=500` |
| 3. the [configuration file](#configuration-file) | `connections_max = 500` below `[limits]` |
| 4. defaults | |

The default listeners exist only as long as no source defines a listener.

### Configuration file

`start`, `check-config` and `recover` read the first of these files:

1. the file named by `--config` or `FLOTILLA_CONFIG`;
2. `./flotilla.toml`;
3. `/etc/flotilla/flotilla.toml`.

They print the name of a file that they have found, and fail if it cannot be read. `--no-config` or
`FLOTILLA_NO_CONFIG=1` skips 2 and 3. A reload reads the same file as the start.

### Relative paths

| path | relative to |
| --- | --- |
| a file named in the configuration file | the working directory if the file is there, otherwise the directory of the configuration file |
| a file named by a flag or variable | the working directory |
| `node.data_dir` | the working directory; use an absolute path for a service |

The node warns if a file is in both places. It also warns of a data directory that it leaves unused:
one beside the configuration, or `./flotilla-data` if a file that it has found names another.

### Environment variables

| variable | sets |
| --- | --- |
| `FLOTILLA__LIMITS__CONNECTIONS_MAX=500` | `connections_max` in `[limits]` |
| `FLOTILLA__CLUSTER__TLS__KEY=node.key` | `key` in `[cluster.tls]` |
| `FLOTILLA__CLUSTER__SEEDS=a:7883,b:7883` | a list, separated by commas |
| `FLOTILLA__LISTENERS__MQTT__BIND=127.0.0.1:1884` | `bind` of the listener named `mqtt`, which is created if there is none |
| `FLOTILLA__INTEGRATIONS__CLOUD__PASSWORD=…` | `password` in `[integrations.cloud]` |
| `FLOTILLA_MACHINE=host-1` | `machine` in `[cluster]` |

Two underscores separate the parts of a name. A variable that differs from a key only in its
underscores, such as `FLOTILLA_LIMITS__CONNECTIONS_MAX`, has no effect and causes a warning.
`[[streams]]` cannot be set by variables.

## Output at start

The first screen shows the addresses, commands for a first client, and what is not secured yet.
`FLOTILLA__LOG__LEVEL=debug` adds the details of the start.

| standard output is | it gets | first screen |
| --- | --- | --- |
| a terminal | the first screen | always |
| a pipe or file | `listening NAME PROTOCOL ADDRESS` for each listener | on standard error, if the log is text and includes `info` |

The log has the [warnings](#unsafe-settings), too, unless it is text on the same terminal.

### Admin port in use

Port 9100 is also the default of Prometheus' node_exporter. If it is in use and `admin.bind` is not
set, the node takes the next free port and prints it. `flotilla ctl` and `flotilla health` need that
address in `--admin` or in a variable:

    export FLOTILLA_ADMIN=127.0.0.1:9101

Set `admin.bind` for a service, so that its port is the same at each start.

## Check a configuration

    flotilla check-config --config flotilla.toml

`flotilla check-config` takes the flags of `flotilla start`. It reports all mistakes at once,
including unknown keys and unreadable files. Without a mistake it prints the effective value of each
key and its source. Its warnings do not consider users and rules that are stored in the cluster.

## Reload without a restart

A running node reloads the following when a file changes (`node.watch_files`), on SIGHUP, and by
`flotilla ctl config reload`:

- password files, JWT keys, access rules, API tokens, TLS certificates and revocation lists;
- the files of integrations;
- the keys of this configuration that are marked with `↻` below.

Each node reads its own files. If any of them has a mistake, all previous settings stay in use.
Other changed keys take effect at the next start; `flotilla ctl config compare` lists them.

| setting | applies to connected clients |
| --- | --- |
| rates, subscription limits, limits of retained messages | from their next packet |
| what CONNACK announced: packet size, Receive Maximum, topic aliases, keep alive, session expiry | after they reconnect |
| bounds of their queues | after they reconnect |
| a lower limit of connections | no; nobody is disconnected |

## Declare streams and groups

```toml
[[streams]]
name = \"telemetry\"
filters = [\"sensors/#\", \"meters/+/reading\"]
keep_for = \"7d\"
bytes_max = \"10GiB\"

[[streams]]
name = \"$share/workers/jobs/#\"
keep_for = \"1d\"
deliveries_max = 5
```

The node declares each [block](#streams) in the cluster, as `flotilla ctl streams declare` and
`flotilla ctl shares declare` do. At its start, it is ready only afterwards, so a stream misses no
acknowledged message. After a reload, it declares them in the background.
`flotilla_config_streams_undeclared` is 0 when all blocks are declared.

| situation | effect |
| --- | --- |
| A block is added or changed. | The next reload or start applies the keys that were added, changed or removed. A lower `keep_for` or `bytes_max` deletes messages. |
| The stream is missing, or is an undeclared group. | The next reload or start applies the whole block. |
| A block is removed. | Nothing is deleted. The stream collects until `flotilla ctl streams delete` or `flotilla ctl shares delete`. |
| A changed `key` differs from the existing stream, or a changed `partitions` is no multiple of its number. | The node logs an error, leaves this stream as it is, and declares the others. |
| The cluster is unavailable. | The node logs a warning, and retries each second. |
| Nodes have different blocks for one name. | For each key, the last change that a node applies wins. |
| `flotilla ctl` or the API changes a stream that has a block. | The new value holds until that key changes in the block. |
| `flotilla ctl` deletes a stream that has a block. | The next reload or start creates it again. Remove the block first. |
| The node starts with an empty data directory. | It changes no declared stream, even if the block differs. Later changes of the block apply. |

The node keeps the blocks that it last declared in the file `STREAMS` of its data directory. If a stream
differs from its block, `declare` warns, and `show` and the dashboard list both values. They compare
with the file of the node that answers. To end a difference, update the block, or declare the block's
value with `flotilla ctl`.

With [tenants](../guides/tenants.md), names and filters have the tenant's prefix: the stream `acme/telemetry`
with the filter `acme/sensors/#`, and the group `$share/workers/acme/jobs/#`.

## Keys that must agree between nodes

Keys marked with `≡` need the same value on all nodes. A rolling restart can change them, except
`storage.shards`: [Change settings](../operation/operations.md#change-settings) says what applies meanwhile.

Keys marked with `¹` belong to one node. All others are [compared between nodes](../operation/nodes-that-differ.md).

## Unsafe settings

Settings that expose clients or data beyond this machine have to be confirmed. Without the
confirmation, the node does not start. With it, each start warns. The exception is a TLS listener
without users: it starts, and refuses all clients until [a user is added](../guides/users.md).

| setting | confirmed by |
| --- | --- |
| plain text from clients beyond loopback | `insecure = true` in the listener |
| anonymous clients beyond loopback, or behind a proxy (`proxy_protocol`) | `allow_anonymous = true` or `insecure = true` in the listener |
| plain text between nodes beyond loopback | `insecure = true` in `[cluster]` |

The flag `--insecure` confirms all of them, for tests.

The admin listener has TLS only with `admin.cert`. If it is bound beyond loopback, each start logs what others can read.

## File formats

| file | accepted | refused |
| --- | --- | --- |
| text: configuration, users, rules, tokens, secrets, backups | UTF-8 with or without a byte-order mark, UTF-16 with one, any line ends, trailing blanks | other encodings, such as Latin-1, and UTF-16 in backups and keys for JWTs; the error has the line and an `iconv` command |
| API tokens | one per line; `#` starts a comment | a file without any token, since the API would then be open to everybody on this machine |
| shared secret for `HS256` | one line of text, or binary data; blanks and line ends around it are ignored | quotes, `NAME=`, comments, and public data such as key sets, public keys and addresses |
| certificates, private keys, revocation lists | PEM, also several in one file or with missing line ends | encrypted keys, DER, PKCS #12, a chain in the wrong order, a key that does not match; the error has an `openssl` command |
";

/// The text of `docs/reference/configuration.md`.
pub(crate) fn reference() -> String {
    let mut text = INTRODUCTION.to_owned();
    for section in keys::sections() {
        // Writing to a String cannot fail.
        let _ = write_section(&mut text, section);
    }
    let _ = write_flags(&mut text);
    text
}

fn write_section(text: &mut String, section: &SectionReference) -> fmt::Result {
    match section.name {
        name if LISTS.contains(&name) => writeln!(text, "\n## `[[{name}]]`\n")?,
        INTEGRATIONS => writeln!(text, "\n## `[{INTEGRATIONS}.NAME]`\n")?,
        name => writeln!(text, "\n## `[{name}]`\n")?,
    }
    writeln!(text, "{}\n", with_links(&section.documentation))?;
    writeln!(text, "| key | value | default | bounds | meaning |")?;
    writeln!(text, "| --- | --- | --- | --- | --- |")?;
    for key in &section.keys {
        let default = match &key.default {
            _ if key.is(Mark::Required) => "required".to_owned(),
            Some(value) => format!("`{value}`"),
            None => "not set".to_owned(),
        };
        let bounds = key
            .bounds
            .as_ref()
            .map_or(String::new(), |(min, max)| format!("{min} to {max}"));
        let mark = if key.is_reloadable() { " ↻" } else { "" };
        let scope = if key.is(Mark::MustAgree) {
            " ≡"
        } else if key.is(Mark::PerNode) {
            " ¹"
        } else {
            ""
        };
        let meaning = with_links(&key.meaning()).replace('|', "\\|");
        writeln!(
            text,
            "| `{}`{scope}{mark} | {} | {default} | {bounds} | {meaning} |",
            key.name, key.form
        )?;
    }
    Ok(())
}

/// Turns names of pages, such as `docs/guides/tls.md`, into links.
fn with_links(text: &str) -> String {
    let mut parts = text.split("`docs/");
    let mut linked = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (page, rest) = part.split_once('`').unwrap_or((part, ""));
        let name = page.rsplit('/').next().unwrap_or(page);
        linked += &format!("[{name}](../{page}){rest}");
    }
    linked
}

fn write_flags(text: &mut String) -> fmt::Result {
    writeln!(
        text,
        "\n## Flags of `flotilla start`\n\n| flag | meaning |\n| --- | --- |"
    )?;
    for flag in ConfigFlags::augment_args(Command::new("start")).get_arguments() {
        let Some(long) = flag.get_long() else { continue };
        let takes_value = flag.get_action().takes_values();
        let value = flag.get_value_names().filter(|_| takes_value).unwrap_or_default();
        let value: String = value.iter().map(|name| format!(" {name}")).collect();
        let help = flag.get_help().map(ToString::to_string).unwrap_or_default();
        writeln!(text, "| `--{long}{value}` | {help} |")?;
    }
    Ok(())
}
