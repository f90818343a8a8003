//! Tests the examples in the manual: shell commands run in the order of their page, configurations
//! pass `flotilla check-config`, and all commands and flags of `flotilla` exist.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{code_blocks, passwd, program, revocation_list, write_peer_certificate};
use tempfile::TempDir;

use crate::support::{output_within, script};

const LIMIT: Duration = Duration::from_secs(120);
/// Marks a configuration that only a build with the feature `kafka` accepts.
const KAFKA: &str = "kind = \"kafka\"";

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs the right to make namespaces")]
fn readme_runs() -> Result<()> {
    run("README.md")
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs the right to make namespaces")]
fn getting_started_runs() -> Result<()> {
    let mut command = isolated()?;
    command.arg("bash").arg(script("getting-started.sh"));
    let ended = output_within(command.arg("--installed"), LIMIT)?;
    ensure!(
        ended.status.success(),
        "{}",
        String::from_utf8_lossy(&ended.stderr)
    );
    Ok(())
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs the right to make namespaces")]
fn authentication_runs() -> Result<()> {
    run("docs/guides/authentication.md")
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs the right to make namespaces")]
fn access_rules_run() -> Result<()> {
    run("docs/guides/access-rules.md")
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs the right to make namespaces")]
fn tls_runs() -> Result<()> {
    run("docs/guides/tls.md")
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs the right to make namespaces")]
fn certificates_run() -> Result<()> {
    run("docs/guides/certificates.md")
}

#[test]
#[cfg_attr(
    any(missing = "namespaces", missing = "mbedtls"),
    ignore = "needs namespaces and mbedtls"
)]
fn certificates_of_the_manual_satisfy_mbedtls_and_strict_openssl() -> Result<()> {
    let client = format!("mbedtls_client='{}'\n", script("mbedtls_client.c").display());
    let [checks, clients] =
        ["checks.sh", "strict_clients.sh"].map(|name| std::fs::read_to_string(script(name)));
    let commands = [
        checks?,
        commands_of("docs/guides/certificates.md")?,
        client,
        clients?,
    ];
    run_commands("strict_clients.sh", &commands.concat())
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs the right to make namespaces")]
fn certificates_work_with_other_clients_until_revoked() -> Result<()> {
    run_scenario("certs.sh")
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs the right to make namespaces")]
fn first_screen_is_true_and_its_commands_work() -> Result<()> {
    run_scenario("first_start.sh")
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs the right to make namespaces")]
fn tenants_run() -> Result<()> {
    run("docs/guides/tenants.md")
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs the right to make namespaces")]
fn ctl_runs() -> Result<()> {
    run("docs/reference/ctl.md")
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs the right to make namespaces")]
fn pub_sub_runs() -> Result<()> {
    run("docs/reference/pub-sub.md")
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs the right to make namespaces")]
fn rollouts_run() -> Result<()> {
    run("docs/guides/rollouts.md")
}

#[test]
#[cfg_attr(
    any(missing = "namespaces", missing = "paho"),
    ignore = "needs namespaces and paho"
)]
fn streams_and_replay_run() -> Result<()> {
    let python = test_tools::tool("paho");
    let with_paho = format!("python3() {{ '{}' \"$@\"; }}\n", python.display());
    ["docs/guides/streams.md", "docs/guides/replay.md"]
        .into_iter()
        .try_for_each(|page| run_commands(page, &(with_paho.clone() + &commands_of(page)?)))
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs the right to make namespaces")]
fn presence_runs() -> Result<()> {
    run("docs/guides/presence.md")
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs the right to make namespaces")]
fn integrations_bridges_and_webhooks_run() -> Result<()> {
    [
        "docs/guides/integrations.md",
        "docs/guides/bridges.md",
        "docs/guides/webhooks.md",
        "docs/guides/republish.md",
    ]
    .into_iter()
    .try_for_each(run)
}

#[test]
#[cfg_attr(
    any(missing = "namespaces", missing = "stunnel", missing = "mosquitto_pub"),
    ignore = "needs namespaces, stunnel and mosquitto_pub"
)]
fn pre_shared_keys_run() -> Result<()> {
    run("docs/guides/pre-shared-keys.md")
}

/// The page assumes a server. This one has the script's network, and ends with it.
#[test]
#[cfg_attr(
    any(missing = "mount", missing = "postgresql"),
    ignore = "needs root and postgresql"
)]
fn postgresql_runs() -> Result<()> {
    let server = format!("PATH=$PATH:{}\n", test_tools::tool("postgresql").display())
        + &std::fs::read_to_string(script("postgresql.sh"))?;
    run_commands(
        "docs/guides/postgresql.md",
        &(server + &commands_of("docs/guides/postgresql.md")?),
    )
}

/// The page assumes three servers. Awkward texts and bad values follow its examples.
#[test]
#[cfg_attr(
    any(
        missing = "mount",
        missing = "curl",
        missing = "clickhouse-server",
        missing = "influxd",
        missing = "victoria-metrics"
    ),
    ignore = "needs root, curl, clickhouse-server, influxd and victoria-metrics"
)]
fn time_series_run() -> Result<()> {
    let [servers, checks] =
        ["time_series_servers.sh", "time_series_checks.sh"].map(|name| std::fs::read_to_string(script(name)));
    run_commands(
        "docs/guides/time-series.md",
        &[servers?, commands_of("docs/guides/time-series.md")?, checks?].concat(),
    )
}

/// The pages assume a server, which the mock cluster of `kcat` stands in for.
#[test]
#[cfg(feature = "kafka")]
#[cfg_attr(
    any(missing = "namespaces", missing = "kcat"),
    ignore = "needs namespaces and kcat"
)]
fn kafka_runs() -> Result<()> {
    let server = std::fs::read_to_string(script("kafka.sh"))?;
    for page in ["docs/guides/kafka.md", "docs/guides/kafka-to-devices.md"] {
        let commands = commands_of(page)?.replace("localhost:9092", "127.0.0.1:20000");
        run_commands(page, &(server.clone() + &commands))?;
    }
    Ok(())
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs the right to make namespaces")]
fn refusals_run() -> Result<()> {
    run("docs/reference/refusals.md")
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs the right to make namespaces")]
fn users_run() -> Result<()> {
    run("docs/guides/users.md")
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs the right to make namespaces")]
fn api_runs() -> Result<()> {
    run("docs/reference/api.md")
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs the right to make namespaces")]
fn migrating_runs() -> Result<()> {
    run("docs/first-steps/migrating.md")
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs the right to make namespaces")]
fn recipes_run() -> Result<()> {
    [
        "docs/guides/sparkplug.md",
        "docs/guides/home-assistant.md",
        "docs/guides/login-service.md",
        "docs/guides/sender.md",
        "docs/guides/auto-subscribe.md",
        "docs/guides/commands.md",
        "docs/guides/timers.md",
        "docs/guides/marker.md",
    ]
    .into_iter()
    .try_for_each(run)
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs the right to make namespaces")]
fn troubleshooting_runs() -> Result<()> {
    [
        "docs/operation/devices.md",
        "docs/operation/full-disk.md",
        "docs/operation/traffic.md",
        "docs/operation/nodes-that-differ.md",
    ]
    .into_iter()
    .try_for_each(run)
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs the right to make namespaces")]
fn operations_run() -> Result<()> {
    [
        "docs/operation/operations.md",
        "docs/operation/routes.md",
        "docs/operation/upgrades.md",
    ]
    .into_iter()
    .try_for_each(run)
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs the right to make namespaces")]
fn references_run() -> Result<()> {
    [
        "docs/reference/guarantees.md",
        "docs/reference/metrics.md",
        "docs/reference/sys-topics.md",
    ]
    .into_iter()
    .try_for_each(run)
}

fn run(page: &str) -> Result<()> {
    run_commands(page, &commands_of(page)?)
}

/// The `sh` blocks of a page. Other blocks that start with a file name in a comment are written to
/// that file.
fn commands_of(page: &str) -> Result<String> {
    let mut commands = String::new();
    for block in code_blocks(&read(page)?) {
        if block.language == "sh" {
            commands += &block.text;
        } else if let Some(name) = block.file_name() {
            commands += &format!("cat > {name} <<'END-OF-FILE'\n{}END-OF-FILE\n", block.text);
        }
    }
    ensure!(!commands.is_empty(), "{page} has no commands");
    Ok(commands)
}

/// Runs a script of `scripts` in the same surroundings as a page.
fn run_scenario(name: &str) -> Result<()> {
    let checks = std::fs::read_to_string(script("checks.sh"))?;
    run_commands(name, &(checks + &std::fs::read_to_string(script(name))?))
}

fn run_commands(page: &str, commands: &str) -> Result<()> {
    let mut command = isolated()?;
    let files = TempDir::with_prefix("manual-")?;
    let folder = files.path().join("empty");
    std::fs::create_dir(&folder)?;
    std::fs::write(files.path().join("page.sh"), commands)?;
    command.arg("bash").arg(script("manual.sh")).arg("../page.sh");
    let ended = output_within(command.current_dir(&folder), LIMIT);
    let output = std::fs::read_to_string(files.path().join("output")).unwrap_or_default();
    let ended = ended.with_context(|| format!("{page}:\n{output}"))?;
    ensure!(ended.status.success(), "{page}:\n{output}");
    Ok(())
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs the right to make namespaces")]
fn every_configuration_in_the_manual_is_valid() -> Result<()> {
    check_configurations(|text| !text.contains(KAFKA))
}

#[test]
#[cfg(feature = "kafka")]
#[cfg_attr(missing = "namespaces", ignore = "needs the right to make namespaces")]
fn kafka_configurations_in_the_manual_are_valid() -> Result<()> {
    check_configurations(|text| text.contains(KAFKA))
}

fn check_configurations(is_wanted: fn(&str) -> bool) -> Result<()> {
    let files = TempDir::with_prefix("manual-")?;
    write_files(files.path())?;
    let mut wrong = Vec::new();
    for page in pages()? {
        for block in code_blocks(&std::fs::read_to_string(&page)?) {
            if block.language != "toml" || !is_wanted(&block.text) {
                continue;
            }
            let text: String = block.text.lines().map(with_own_file).collect();
            std::fs::write(files.path().join("flotilla.toml"), &text)?;
            let mut command = isolated()?;
            command.args(["flotilla", "check-config", "--config", "flotilla.toml"]);
            let checked = output_within(command.current_dir(files.path()), LIMIT)?;
            // 3: the test's certificate does not name the host of the example.
            if !matches!(checked.status.code(), Some(0 | 3)) {
                let errors = String::from_utf8_lossy(&checked.stderr);
                wrong.push(format!("{}:\n{}{errors}", page.display(), block.text));
            }
        }
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}

/// Creates the files for `own_file`.
fn write_files(folder: &Path) -> Result<()> {
    write_peer_certificate(folder, &["localhost".to_owned()])?;
    passwd(&folder.join("users"), "anna", "correct horse", &[])?;
    std::fs::write(folder.join("revoked.pem"), revocation_list()?)?;
    std::fs::write(folder.join("rules"), "allow all #\n")?;
    std::fs::write(folder.join("acl"), "topic readwrite #\n")?;
    std::fs::write(folder.join("publishers"), "fedcba9876543210".repeat(4) + " #")?;
    std::fs::write(folder.join("webhook-keys"), format!("whsec_{}", "abcd".repeat(8)))?;
    std::fs::write(folder.join("secret"), "0123456789abcdef".repeat(4))?;
    let account = serde_json::json!({
        "private_key": std::fs::read_to_string(folder.join("node.key"))?,
        "client_email": "push@example.com",
        "token_uri": "https://login.example/token",
    });
    std::fs::write(folder.join("account.json"), account.to_string())?;
    Ok(())
}

/// The test's own file for a configuration key, if it names a file.
fn own_file(key: &str) -> Option<&'static str> {
    Some(match key {
        "cert" | "certificate" | "tls_cert" => "node.pem",
        "key" | "tls_key" => "node.key",
        "ca" | "tls_ca" | "client_ca" | "jwt_keys_ca" => "ca.pem",
        "client_crl" => "revoked.pem",
        "password_file" => "users",
        "rules" => "rules",
        "mosquitto_acl" => "acl",
        "jwt_keys" | "read_token_file" | "write_token_file" | "token_file" => "secret",
        "oauth_key_file" => "account.json",
        "secret_file" => "webhook-keys",
        "publish_token_file" => "publishers",
        _ => return None,
    })
}

/// Replaces the file name in a line of a configuration with the test's own file.
fn with_own_file(line: &str) -> String {
    let named = || {
        let (key, value) = line.split_once('=')?;
        let file = own_file(key.trim())?;
        let value = value.split('"').nth(1)?;
        Some(line.replace(&format!("\"{value}\""), &format!("\"{file}\"")))
    };
    named().unwrap_or_else(|| line.to_owned()) + "\n"
}

#[test]
fn every_command_in_the_manual_exists() -> Result<()> {
    let mut known = Commands::default();
    let mut wrong = Vec::new();
    for page in pages()? {
        let text = std::fs::read_to_string(&page)?.replace("\\\n", " ");
        for command in commands(&text) {
            if let Err(error) = known.check(&command) {
                wrong.push(format!("{}: {command}: {error}", page.display()));
            }
        }
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}

#[test]
fn every_command_that_a_message_names_exists() -> Result<()> {
    let mut known = Commands::default();
    assert!(known.check("flotilla ctl status").is_err());
    let mut wrong = Vec::new();
    for folder in ["crates", "deploy", "helm"] {
        for file in files(&root().join(folder))? {
            let text = String::from_utf8_lossy(&std::fs::read(&file)?).into_owned();
            for command in quoted_commands(&text) {
                if let Err(error) = known.check(&command) {
                    wrong.push(format!("{}: {command}: {error}", file.display()));
                }
            }
        }
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}

/// The commands in backticks or quotes in a source file, up to their first placeholder.
fn quoted_commands(source: &str) -> Vec<String> {
    let starts = source
        .match_indices("flotilla ")
        .filter(|(start, _)| source[..*start].ends_with(['`', '"', '\'']));
    let commands =
        starts.filter_map(|(start, _)| source[start..].split(['`', '"', '\'', '{', ':', '…']).next());
    let is_word = |word: &&str| !["\\", "//", "///", "//!", "#"].contains(word);
    commands
        .map(|command| {
            command
                .split_whitespace()
                .filter(is_word)
                .collect::<Vec<_>>()
                .join(" ")
        })
        .collect()
}

/// All command lines in the code of a page, from the word `flotilla` to the end of the line.
fn commands(page: &str) -> Vec<String> {
    let mut found = Vec::new();
    for block in code_blocks(page) {
        for line in block.text.lines() {
            let code = line.split(" #").next().unwrap_or_default();
            found.extend(
                code.match_indices("flotilla ")
                    .map(|(start, _)| code[start..].to_owned()),
            );
        }
    }
    // Inline code may continue on the next line.
    let inline = page.split('`').skip(1).step_by(2);
    let inline = inline.map(|code| code.split_whitespace().collect::<Vec<_>>().join(" "));
    found.extend(inline.filter(|code| code.starts_with("flotilla ")));
    found
}

/// Help texts by command, such as `["ctl", "overview"]`.
#[derive(Default)]
struct Commands {
    help: HashMap<Vec<String>, String>,
}

impl Commands {
    /// Checks that the program has all commands and flags of a line that starts with `flotilla`.
    fn check(&mut self, line: &str) -> Result<()> {
        let is_own = |word: &&str| !["|", "&", "&&", ";", ">", "2>"].contains(word);
        let mut words = line.split_whitespace().skip(1).take_while(is_own).peekable();
        // `flotilla` may also be the name of a service, a folder or a user.
        let top = self.help(&[])?;
        if !words.peek().is_some_and(|word| has_command(&top, word)) {
            return Ok(());
        }
        let mut command = Vec::new();
        while let Some(word) = words.next() {
            let help = self.help(&command)?;
            if let Some(flag) = word.strip_prefix("--") {
                let flag = flag.split(|character: char| !(character.is_alphanumeric() || character == '-'));
                let flag = format!("--{}", flag.take(1).collect::<String>());
                ensure!(help.contains(&flag), "unknown flag {flag}");
                if help.contains(&format!("{flag} <")) && !word.contains('=') {
                    words.next();
                }
            } else if help.contains("Commands:\n") {
                // A shell variable is checked when its page runs.
                if word.starts_with('$') {
                    break;
                }
                ensure!(has_command(&help, word), "unknown command `{word}`");
                command.push(word.to_owned());
            }
        }
        Ok(())
    }

    fn help(&mut self, command: &[String]) -> Result<String> {
        if let Some(help) = self.help.get(command) {
            return Ok(help.clone());
        }
        let output = Command::new(program()?).args(command).arg("--help").output()?;
        let help = String::from_utf8(output.stdout)?;
        self.help.insert(command.to_vec(), help.clone());
        Ok(help)
    }
}

/// Whether a help text lists a command.
fn has_command(help: &str, name: &str) -> bool {
    let commands = help.split_once("Commands:\n").map_or("", |(_, rest)| rest);
    let mut commands = commands.lines().take_while(|line| !line.is_empty());
    commands.any(|line| line.split_whitespace().next() == Some(name))
}

/// A command that runs a program with its own network, mounts and process ids, and with `flotilla`
/// in the PATH.
fn isolated() -> Result<Command> {
    let program = program()?;
    let folders = std::env::var_os("PATH").context("PATH")?;
    let own = program.parent().context("the program has no folder")?.to_owned();
    let folders = std::iter::once(own).chain(std::env::split_paths(&folders));
    let mut command = test_tools::isolated().context("namespaces are no longer permitted")?;
    command.env("PATH", std::env::join_paths(folders)?);
    Ok(command)
}

/// The README and the pages of the manual.
fn pages() -> Result<Vec<PathBuf>> {
    let mut pages = files(&root().join("docs"))?;
    pages.retain(|path| path.extension().is_some_and(|extension| extension == "md"));
    pages.push(root().join("README.md"));
    Ok(pages)
}

/// All files below a folder.
fn files(folder: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(files(&path)?);
        } else {
            found.push(path);
        }
    }
    Ok(found)
}

fn read(page: &str) -> Result<String> {
    std::fs::read_to_string(root().join(page)).with_context(|| page.to_owned())
}

fn root() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
}
