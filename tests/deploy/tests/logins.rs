//! Listeners of the chart are closed by default, and no upgrade closes an open one by surprise.

use anyhow::{Context, Result, ensure};
use harness::program;
use serde_json::{Value, json};

use crate::changes::notes;
use crate::gitops::job_object;
use crate::kept::no_config_maps;
use crate::support::manual::code_blocks;
use crate::support::{KubernetesApi, broker_config, object, render, run_with, tool};

const TLS: &str = "listeners.mqtts.enabled=true,listeners.mqtts.tls.existingSecret=server";
const ONLY_CERTIFICATES: &str = "listeners.mqtt.enabled=false,listeners.ws.enabled=false,\
    listeners.mqtts.enabled=true,listeners.mqtts.tls.existingSecret=server,\
    listeners.mqtts.tls.clientCa.existingSecret=devices";

/// The open listeners that the installed release records, the values of an upgrade, and the
/// listeners that it is refused for. A release of 0.7.0 has no record.
const UPGRADES: [(Option<&str>, &str, &[&str]); 10] = [
    (None, "replicaCount=3", &["mqtt", "ws"]),
    (None, "listeners.mqtt.allowAnonymous=true", &["ws"]),
    (
        None,
        "listeners.mqtt.allowAnonymous=true,listeners.ws.allowAnonymous=false",
        &[],
    ),
    (None, "auth.clusterUsers=true", &[]),
    (None, "auth.passwords.existingSecret=users", &[]),
    (None, ONLY_CERTIFICATES, &[]),
    (Some(""), TLS, &[]),
    // The value was given with `--set`, and this upgrade forgets it.
    (Some("mqtt,ws"), "listeners.ws.allowAnonymous=true", &["mqtt"]),
    (Some("mqtts"), TLS, &["mqtts"]),
    (Some("mqtt"), "listeners.mqtt.allowAnonymous=false", &[]),
];

/// Checks that an error names the values of exactly these listeners.
fn expect_named(error: &str, listeners: &[&str]) -> Result<()> {
    for name in ["mqtt", "mqtts", "ws"] {
        let is_named = error.contains(&format!("listeners.{name}.allowAnonymous"));
        ensure!(is_named == listeners.contains(&name), "{name}: {error}");
    }
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn only_allow_anonymous_opens_a_listener() -> Result<()> {
    let ingress = "ingress.websocket.enabled=true,ingress.websocket.host=a";
    for (values, closed, open) in [
        ("replicaCount=3".to_owned(), 2, ""),
        ("auth.clusterUsers=false".to_owned(), 2, ""),
        (format!("{TLS},listeners.mqtts.insecure=true,{ingress}"), 3, ""),
        (format!("{TLS},listeners.ws.allowAnonymous=true"), 2, "ws"),
    ] {
        let rendered = render(&tool("helm"), &["--set", &values])?;
        let config = broker_config(&rendered, "flotilla")?;
        let count = |line: &str| config.matches(line).count();
        ensure!(count("allow_anonymous = false") == closed, "{values}: {config}");
        ensure!(count("allow_anonymous = true") == usize::from(!open.is_empty()));
        let record = object(&rendered, "ConfigMap", "flotilla-size")?;
        ensure!(record.contains(&format!("openListeners: {open:?}")), "{record}");
    }
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn the_notes_show_the_first_login_of_the_manual() -> Result<()> {
    let blocks = code_blocks("docs/operation/kubernetes.md")?;
    let first = blocks.iter().find(|block| block.section == "First login");
    let command = first.context("a command")?.text.replace("\\\n  ", "");
    let notes = notes(&tool("helm"), "replicaCount=3")?;
    ensure!(notes.lines().any(|line| line.trim() == command), "{notes}");
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn helm_refuses_to_close_an_open_listener_by_default() -> Result<()> {
    for (open, values, refused) in UPGRADES {
        let mut record = json!({
            "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "flotilla-size"},
            "data": {"replicaCount": "3"},
        });
        if let Some(open) = open {
            record["data"]["openListeners"] = Value::from(open);
        }
        let api = KubernetesApi::start(vec![record, no_config_maps()])?;
        match api.upgrade(&tool("helm"), &["--set", values]) {
            Ok(rendered) => {
                ensure!(refused.is_empty(), "{values} was accepted");
                // A rollback runs this hook too, and could not set a value.
                ensure!(!rendered.contains("PREVIOUS_OPEN_LISTENERS"), "{values}");
            }
            Err(error) => {
                ensure!(!refused.is_empty(), "{values}: {error}");
                expect_named(&error.to_string(), refused).context(values)?;
            }
        }
    }
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn without_look_ups_the_hook_refuses_the_same_upgrades() -> Result<()> {
    for (open, values, refused) in UPGRADES {
        let mut installed = vec![("PREVIOUS_REPLICA_COUNT", "3")];
        installed.extend(open.map(|open| ("PREVIOUS_OPEN_LISTENERS", open)));
        expect_hook(values, &installed, refused).context(values)?;
    }
    // Argo CD runs the hook before the first installation.
    expect_hook("replicaCount=3", &[], &[])
}

/// Runs the hook of these values, with the variables that Kubernetes takes from the release.
fn expect_hook(values: &str, installed: &[(&str, &str)], refused: &[&str]) -> Result<()> {
    let rendered = render(&tool("helm"), &["--set", values])?;
    let job = job_object(&rendered, "Job", "upgrade")?;
    ensure!(job.contains("name: PREVIOUS_OPEN_LISTENERS\n") && job.contains("key: openListeners\n"));
    let closed = job.split_once("name: LISTENERS_CLOSED_BY_DEFAULT\n");
    let closed = closed.and_then(|(_, value)| value.split_whitespace().nth(1));
    let mut environment = installed.to_vec();
    environment.extend(closed.map(|names| ("LISTENERS_CLOSED_BY_DEFAULT", names)));
    // A name with an empty label is unknown without a query, so the cluster counts as stopped.
    let command = "prepare-upgrade --config=none --stateful-set=flotilla --service=no..pods --pods=3";
    let said = run_with(&program()?, command.split(' '), &environment)?;
    ensure!(said.success == refused.is_empty(), "{}{}", said.out, said.err);
    expect_named(&said.err, refused)
}
