//! Changes to a running release that cannot be rolled out are refused, and the message describes a
//! way to do them. Each step of that way is accepted. The running release comes from a small
//! Kubernetes API in the test.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::integrations::INTEGRATION;
use crate::support::{self, KubernetesApi, read, render, tool};

/// The chart's own secret, which cert-manager can also write.
const OWN: &str = "flotilla-cluster-tls";
/// `OLD` and `NEW` in place of certificates, and both together, in base64.
const OLD: &str = "LS0tLS1CRUdJTiBDRVJUSUZJQ0FURS0tLS0tCk9MRAotLS0tLUVORCBDRVJUSUZJQ0FURS0tLS0tCg==";
const NEW: &str = "LS0tLS1CRUdJTiBDRVJUSUZJQ0FURS0tLS0tCk5FVwotLS0tLUVORCBDRVJUSUZJQ0FURS0tLS0tCg==";
const BOTH: &str = "LS0tLS1CRUdJTiBDRVJUSUZJQ0FURS0tLS0tCk9MRAotLS0tLUVORCBDRVJUSUZJQ0FURS0tLS0tCi0tLS0tQkVHSU4gQ0VSVElGSUNBVEUtLS0tLQpORVcKLS0tLS1FTkQgQ0VSVElGSUNBVEUtLS0tLQo=";

fn secret(name: &str, authorities: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": name, "namespace": "mqtt"},
        "data": {"ca.crt": authorities, "tls.crt": "eA==", "tls.key": "eA=="},
    })
}

fn from_cert_manager(authorities: &str) -> Value {
    let mut secret = secret(OWN, authorities);
    secret["metadata"]["annotations"] = json!({"cert-manager.io/certificate-name": OWN});
    secret
}

/// A StatefulSet whose pods mount these secrets: name of the volume, name of the secret.
fn nodes(mounted: &[(&str, &str)]) -> Value {
    let volumes = mounted
        .iter()
        .map(|(volume, secret)| json!({"name": volume, "secret": {"secretName": secret}}));
    let volumes: Vec<Value> = volumes.collect();
    json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "flotilla", "namespace": "mqtt"},
        "spec": {
            "replicas": 3,
            "template": {"spec": {"volumes": volumes}},
            "volumeClaimTemplates": [{"spec": {
                "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Gi"}},
            }}],
        },
        "status": {"replicas": 3, "currentRevision": "a", "updateRevision": "a"},
    })
}

/// Upgrades a release with these objects. With an empty `reason` the upgrade must be accepted,
/// otherwise refused with this text.
fn upgrade(helm: &Path, objects: &[Value], values: &str, reason: &str) -> Result<()> {
    let outcome = KubernetesApi::start(objects.to_vec())?.upgrade(helm, &["--set", values]);
    match (outcome, reason) {
        (Ok(_), "") => Ok(()),
        (Ok(_), reason) => anyhow::bail!("{values} was accepted instead of refused with `{reason}`"),
        (Err(error), reason) => {
            let is_expected = !reason.is_empty() && error.to_string().contains(reason);
            ensure!(is_expected, "{values}: {error}");
            Ok(())
        }
    }
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn a_changed_volume_size_is_refused_with_the_commands_for_it() -> Result<()> {
    let helm = tool("helm");
    let running = [nodes(&[("cluster-tls", OWN)]), secret(OWN, OLD)];
    for (size, reason) in [
        ("10Gi", ""),
        ("10240Mi", ""),
        ("10G", "persistence.size: the volumes have 10Gi"),
        (
            "20Gi",
            "for pod in 0 1 2; do kubectl -n mqtt patch pvc data-flotilla-$pod",
        ),
        (
            "20Gi",
            "kubectl -n mqtt delete statefulset flotilla --cascade=orphan",
        ),
    ] {
        upgrade(&helm, &running, &format!("persistence.size={size}"), reason)?;
    }
    // After the suggested commands there is no StatefulSet.
    upgrade(&helm, &running[1..], "persistence.size=20Gi", "")
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn certificates_of_another_authority_take_three_upgrades() -> Result<()> {
    let helm = tool("helm");
    let secrets = [secret(OWN, OLD), secret("theirs", NEW), secret("both", BOTH)];
    let release = |mounted: &[(&str, &str)]| [&[nodes(mounted)][..], &secrets[..]].concat();
    let (own, theirs) = (("cluster-tls", OWN), ("cluster-tls", "theirs"));
    let both = ("cluster-ca", "both");
    let existing = "cluster.tls.mode=existing-secret,cluster.tls.existingSecret=theirs";
    let with_both = "cluster.tls.ca.existingSecret=both";
    let refused = "old and new pods would refuse each other";

    upgrade(&helm, &release(&[own]), existing, refused)?;
    upgrade(
        &helm,
        &release(&[own]),
        &format!("{existing},{with_both}"),
        refused,
    )?;
    upgrade(
        &helm,
        &release(&[own]),
        "cluster.tls.ca.existingSecret=theirs",
        refused,
    )?;
    upgrade(&helm, &release(&[own]), with_both, "")?;

    upgrade(&helm, &release(&[own, both]), existing, refused)?;
    upgrade(
        &helm,
        &release(&[own, both]),
        &format!("{existing},{with_both}"),
        "",
    )?;
    let mut rolling = release(&[own, both]);
    rolling[0]["status"]["updateRevision"] = json!("b");
    upgrade(
        &helm,
        &rolling,
        &format!("{existing},{with_both}"),
        "Wait until all pods have restarted",
    )?;
    upgrade(&helm, &rolling, with_both, "")?;

    upgrade(&helm, &release(&[theirs, both]), existing, "")?;
    // Another secret with the same authority is already trusted.
    let copied = [&release(&[own])[..], &[secret("copy", OLD)]].concat();
    upgrade(&helm, &copied, &existing.replace("theirs", "copy"), "")
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn cert_manager_takes_over_when_its_authority_is_trusted() -> Result<()> {
    let helm = tool("helm");
    let managed = "cluster.tls.mode=cert-manager";
    let (own, both) = (("cluster-tls", OWN), ("cluster-ca", "both"));
    let refused = "old and new pods would refuse each other";
    let before = [nodes(&[own, both]), secret(OWN, OLD), secret("both", BOTH)];
    upgrade(&helm, &[nodes(&[own]), secret(OWN, OLD)], managed, refused)?;
    upgrade(&helm, &before, managed, refused)?;
    upgrade(
        &helm,
        &before,
        &format!("{managed},cluster.tls.ca.existingSecret=both"),
        "",
    )?;
    let after = [nodes(&[own, both]), from_cert_manager(NEW), secret("both", BOTH)];
    upgrade(&helm, &after, managed, "")?;
    upgrade(&helm, &after, "cluster.tls.mode=chart", "would not be renewed")
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn tls_between_nodes_is_switched_only_while_no_node_runs() -> Result<()> {
    let helm = tool("helm");
    let stop = "kubectl -n mqtt delete statefulset flotilla --cascade=foreground";
    let encrypted = [nodes(&[("cluster-tls", OWN)]), secret(OWN, OLD)];
    upgrade(&helm, &encrypted, "cluster.tls.mode=none", stop)?;
    upgrade(&helm, &encrypted[1..], "cluster.tls.mode=none", "")?;
    upgrade(&helm, &[nodes(&[])], "cluster.tls.mode=chart", stop)?;
    upgrade(&helm, &[nodes(&[])], "cluster.tls.mode=none", "")?;
    let mut stopped = nodes(&[]);
    stopped["spec"]["replicas"] = json!(0);
    stopped["status"]["replicas"] = json!(0);
    upgrade(&helm, &[stopped], "cluster.tls.mode=chart", "")
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn pods_that_run_on_openshift_keep_their_ids() -> Result<()> {
    let helm = tool("helm");
    // A StatefulSet has no pods if OpenShift has refused its ids.
    for (pods, is_kept) in [(3, true), (0, false)] {
        let mut set = nodes(&[("cluster-tls", OWN)]);
        set["spec"]["template"]["spec"]["securityContext"] = json!({"runAsUser": 65532});
        set["status"]["replicas"] = json!(pods);
        let policy = json!({"kind": "SecurityContextConstraints", "metadata": {"name": "restricted-v2"}});
        let api = KubernetesApi::start(vec![set, secret(OWN, OLD), policy])?;
        let rendered = api.upgrade(&helm, &[])?;
        ensure!(
            rendered.contains("runAsUser: 65532") == is_kept,
            "{pods} pods: {rendered}"
        );
    }
    Ok(())
}

/// A release with one pod for each letter: `r` is ready, `u` unready, `t` terminating, `-` missing.
fn with_pods(states: &str) -> Vec<Value> {
    let mut set = nodes(&[("cluster-tls", OWN)]);
    set["spec"]["replicas"] = json!(states.len());
    set["status"]["readyReplicas"] = json!(states.matches('r').count());
    let mut objects = vec![set, secret(OWN, OLD)];
    for (ordinal, state) in states.char_indices().filter(|(_, state)| *state != '-') {
        let ready = if state == 'u' { "False" } else { "True" };
        let mut pod = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": format!("flotilla-{ordinal}"), "namespace": "mqtt"},
            "status": {"conditions": [{"type": "Ready", "status": ready}]},
        });
        if state == 't' {
            pod["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        }
        objects.push(pod);
    }
    objects
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn a_rolling_update_that_would_cost_the_majority_is_refused() -> Result<()> {
    let helm = tool("helm");
    let refused = "shards would lose their majority";
    let five_copies = "replicaCount=5,config.cluster.replication_factor=5";
    for (pods, values, reason) in [
        ("rrr", "image.tag=new", ""),
        (
            "urr",
            "image.tag=new",
            "stop the pod flotilla-2 while others are not ready (flotilla-0)",
        ),
        ("r-r", "image.tag=new", refused),
        ("trr", "image.tag=new", refused),
        // The unready pod is replaced first.
        ("rru", "image.tag=new", ""),
        ("uuu", "image.tag=new", ""),
        ("urr", "image.tag=new,updateStrategy=OnDelete", ""),
        ("urr", "image.tag=new,updatePartition=3", ""),
        ("urrrr", five_copies, ""),
        ("uurrr", five_copies, refused),
    ] {
        upgrade(&helm, &with_pods(pods), values, reason).context(pods)?;
    }
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn an_unready_pod_blocks_only_upgrades_that_replace_pods() -> Result<()> {
    let helm = tool("helm");
    let refused = "shards would lose their majority";
    let installed = render(&helm, &[])?;
    let checksum = installed
        .lines()
        .find_map(|line| line.strip_prefix("    checksum/pods: "));
    let mut release = with_pods("urr");
    release[0]["metadata"]["annotations"] = json!({"checksum/pods": checksum.context("a checksum")?});
    upgrade(&helm, &release, "config.limits.connections_max=500", "")?;
    upgrade(&helm, &release, "replicaCount=5", "")?;
    upgrade(&helm, &release, "resources.limits.memory=4Gi", refused)?;
    // Pods that were held back are replaced, although their template stays the same.
    for held_back in [
        json!({"type": "OnDelete"}),
        json!({"rollingUpdate": {"partition": 2}}),
    ] {
        release[0]["spec"]["updateStrategy"] = held_back;
        upgrade(&helm, &release, "updatePartition=0", refused)?;
    }
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn a_manual_update_is_complete_when_every_pod_is_replaced() -> Result<()> {
    let helm = tool("helm");
    let manual = render(&helm, &["--set", "updateStrategy=OnDelete"])?;
    ensure!(manual.contains("type: OnDelete\n  selector:"), "{manual}");
    let mut release = with_pods("rrr");
    release.push(secret("both", BOTH));
    release[0]["spec"]["updateStrategy"] = json!({"type": "OnDelete"});
    release[0]["status"]["updateRevision"] = json!("b");
    let values = "updateStrategy=OnDelete,cluster.tls.ca.existingSecret=both";
    for (updated, reason) in [(2, "is not complete"), (3, "")] {
        release[0]["status"]["updatedReplicas"] = json!(updated);
        upgrade(&helm, &release, values, reason)?;
    }
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn values_that_are_fixed_while_nodes_run_are_refused() -> Result<()> {
    let mut release = with_pods("rrr");
    let address = "$(POD_NAME).flotilla-headless.mqtt.svc.cluster.local:7883";
    let pod = &mut release[0]["spec"]["template"]["spec"];
    pod["containers"] = json!([{"env": [{"name": "FLOTILLA__CLUSTER__ADVERTISE", "value": address}]}]);
    let volumes = pod["volumes"].as_array_mut().context("volumes")?;
    volumes.push(json!({"name": "config", "configMap": {"name": "flotilla"}}));
    release.push(json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "flotilla"}, "data": {"flotilla.toml": ""},
    }));
    for (values, reason) in [
        ("config.storage.shards=16", ""),
        ("config.storage.shards=64", "from 16 to 64"),
        ("persistence.enabled=false", "persistence.enabled: is true"),
        ("persistence.storageClass=fast", "persistence.storageClass:"),
        (
            "persistence.accessModes[0]=ReadWriteOncePod",
            "persistence.accessModes:",
        ),
        ("persistence.annotations.a=b", "persistence.annotations:"),
        ("clusterDomain=other", "would cut them off"),
        ("cluster.port=7884", "would cut them off"),
    ] {
        upgrade(&tool("helm"), &release, values, reason)?;
    }
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn without_the_hook_only_pods_that_have_left_are_removed() -> Result<()> {
    let helm = tool("helm");
    let values = "replicaCount=3,upgradeHook.enabled=false";
    upgrade(&helm, &with_pods("rrrru"), values, "flotilla-3 is still a member")?;
    upgrade(&helm, &with_pods("rrruu"), values, "")
}

/// Tests the decision itself for every pair of modes.
#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn modes_that_cannot_talk_to_each_other_are_refused() -> Result<()> {
    let helm = tool("helm");
    let modes = ["none", "chart", "cert-manager", "existing-secret"];
    for (from, to) in modes
        .iter()
        .flat_map(|from| modes.iter().map(move |to| (*from, *to)))
    {
        let is_plain = from == "none" || to == "none";
        for known in [false, true] {
            let reason = match (is_plain, known) {
                (_, true) => "",
                (true, false) => "a rolling upgrade from",
                (false, false) if to == "chart" => "creates a new CA",
                (false, false) => "would refuse each other",
            };
            let told = decided(&helm, (from, to), known)?;
            ensure!(
                told.is_empty() == reason.is_empty() && told.contains(reason),
                "{from} to {to}, known: {known}: {told}"
            );
        }
    }
    Ok(())
}

/// Answer of `flotilla.tlsRefusal`, rendered into an object of its own.
fn decided(helm: &Path, (from, to): (&str, &str), known: bool) -> Result<String> {
    let call = format!(
        r#"{{{{ include "flotilla.tlsRefusal" (dict "from" "{from}" "to" "{to}" "known" {known} "isNew" true "rolling" false "namespace" "mqtt" "name" "flotilla") | replace "\n" " " }}}}"#
    );
    let object = json!([{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "decided"}, "data": {"told": call}}]);
    let rendered = render(helm, &["--set-json", &format!("extraObjects={object}")])?;
    let line = rendered.lines().find_map(|line| line.strip_prefix("  told: "));
    Ok(line.unwrap_or_default().trim_matches('\'').to_owned())
}

/// `--reuse-values` keeps the values of the previous release and adds no new defaults.
#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn an_upgrade_renders_with_the_values_of_the_previous_release() -> Result<()> {
    let helm = tool("helm");
    let copy = tempfile::tempdir()?;
    let chart = copy.path().join("flotilla").display().to_string();
    let copied = support::run("cp".as_ref(), ["-r", "helm/flotilla", &chart])?;
    ensure!(copied.success, "{}", copied.err);
    for values in ["values.yaml", "inherited.yaml"] {
        std::fs::write(
            copy.path().join("flotilla/values.yaml"),
            read(&format!("tests/deploy/last-release/{values}"))?,
        )?;
        let template = ["template", "flotilla", &chart, "--namespace", "mqtt"];
        let said = support::run(&helm, template)?;
        ensure!(said.success, "{values}: {}", said.err);
    }
    Ok(())
}

/// Notes that the chart prints after an installation with these values.
pub(crate) fn notes(helm: &Path, values: &str) -> Result<String> {
    let install = [
        "install",
        "flotilla",
        "helm/flotilla",
        "--namespace",
        "mqtt",
        "--dry-run=client",
        "--set",
        values,
    ];
    let said = support::run(helm, install)?;
    ensure!(said.success, "{}", said.err);
    Ok(said.out.split("\nNOTES:\n").nth(1).unwrap_or_default().to_owned())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn the_notes_suggest_to_scale_in_only_where_that_is_permitted() -> Result<()> {
    let helm = tool("helm");
    for (values, suggested) in [
        ("replicaCount=1", None),
        ("replicaCount=3", None),
        ("replicaCount=4", Some("--to 3\n")),
        ("replicaCount=5,config.cluster.replication_factor=5", None),
        (
            "replicaCount=3,config.cluster.replication_factor=1",
            Some("--to 2\n"),
        ),
    ] {
        ensure!(!notes(&helm, values)?.contains("scale-in"), "the hook scales in");
        let notes = notes(&helm, &format!("{values},upgradeHook.enabled=false"))?;
        match suggested {
            Some(to) => ensure!(notes.contains(&format!("scale-in {to}")), "{values}: {notes}"),
            None => ensure!(!notes.contains("scale-in"), "{values}: {notes}"),
        }
    }
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn the_notes_warn_if_the_network_policy_does_not_know_a_target() -> Result<()> {
    let (helm, told) = (tool("helm"), "config.integrations.a.url_file");
    ensure!(!notes(&helm, INTEGRATION)?.contains(told), "a needless warning");
    let hidden = INTEGRATION.replace("url=https://a.example", "url_file=/url");
    ensure!(notes(&helm, &hidden)?.contains(told), "no warning");
    let permitted = format!("{hidden},networkPolicy.extraEgress[0].ports[0].port=8443");
    ensure!(!notes(&helm, &permitted)?.contains(told), "a needless warning");
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn the_notes_name_the_listeners_that_require_authentication() -> Result<()> {
    let helm = tool("helm");
    let told = "Clients have to authenticate at: ";
    let closed = notes(&helm, "replicaCount=3")?;
    ensure!(closed.contains(&format!("{told}mqtt, ws.")), "{closed}");
    ensure!(!closed.contains("open to anonymous clients"), "{closed}");
    let values = "auth.passwords.existingSecret=users,listeners.mqtt.allowAnonymous=true";
    let open = notes(&helm, values)?;
    ensure!(open.contains(&format!("{told}ws.")), "{open}");
    ensure!(open.contains("open to anonymous clients: mqtt."), "{open}");
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn the_notes_warn_of_an_ipv6_address_without_a_listener() -> Result<()> {
    let helm = tool("helm");
    let warning = "the service of mqtt may have an IPv6 address";
    let preferred = "listeners.mqtt.service.ipFamilyPolicy=PreferDualStack";
    let only_ipv4 = notes(&helm, preferred)?;
    ensure!(only_ipv4.contains(warning), "{only_ipv4}");
    let both = notes(&helm, &format!("{preferred},bindAddress=[::]"))?;
    ensure!(!both.contains(warning), "{both}");
    Ok(())
}
