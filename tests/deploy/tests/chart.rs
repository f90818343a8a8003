//! The chart passes helm's linter, renders the expected objects, and is valid for Kubernetes and
//! the broker. Unknown and contradicting values are refused.

use anyhow::{Context, Result, ensure};
use harness::program;

use crate::integrations::INTEGRATION;
use crate::mounted::write_files_of;
use crate::support::{
    self, KubernetesApi, broker_config, mounted_config_map, names, object, read, render, render_case, root,
    run, run_with, tool,
};

/// The objects of the default values. The golden files of the other cases are patches to it.
const DEFAULT_GOLDEN: &str = "tests/deploy/golden/default.yaml";

/// Findings of checkov that are accepted, and the reason.
const NOT_DONE: [(&str, &str); 7] = [
    (
        "CKV_K8S_38",
        "no token: the hook that creates the secret needs one",
    ),
    (
        "CKV_K8S_11",
        "a CPU limit: a node that is throttled misses its heartbeats",
    ),
    ("CKV_K8S_15", "pulling always: the tag is a version"),
    ("CKV_K8S_43", "a digest: image.digest is there for it"),
    (
        "CKV_K8S_8",
        "a liveness probe of the pod of `helm test`, which ends by itself",
    ),
    ("CKV_K8S_9", "a readiness probe of the same pod"),
    (
        "CKV2_K8S_6",
        "a network policy for the same pod, which listens to nothing",
    ),
];

fn cases() -> Result<Vec<String>> {
    names("tests/deploy/values", ".yaml")
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn helm_lint_accepts_the_chart() -> Result<()> {
    let helm = tool("helm");
    for case in cases()? {
        let values = format!("tests/deploy/values/{case}.yaml");
        let said = run(&helm, ["lint", "--strict", "helm/flotilla", "--values", &values])?;
        ensure!(said.success, "{case}: {}{}", said.out, said.err);
    }
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn the_chart_renders_the_expected_objects() -> Result<()> {
    let helm = tool("helm");
    let render = |case: &str| render_case(&helm, case).map(|rendered| without_empty_lines(&rendered));
    expect_generated(DEFAULT_GOLDEN, &render("default")?)?;
    // Alert rules and dashboard are compared with their own files in another test.
    for case in cases()?
        .iter()
        .filter(|case| !["default", "watched"].contains(&case.as_str()))
    {
        let golden = format!("tests/deploy/golden/{case}.diff");
        expect_generated(&golden, &changes_from_default(case, &render(case)?)?)?;
    }
    Ok(())
}

/// Compares a file with its generated text. `cargo xtask update` writes the file first.
pub(crate) fn expect_generated(file: &str, text: &str) -> Result<()> {
    if std::env::var_os("FLOTILLA_UPDATE").is_some() {
        std::fs::write(root().join(file), text)?;
    }
    let written = read(file).unwrap_or_default();
    let differs = written.lines().zip(text.lines()).find(|(old, new)| old != new);
    ensure!(
        written == text,
        "{file} is out of date, first at {differs:?}: cargo xtask update"
    );
    Ok(())
}

/// The patch that turns the default objects into these. Each hunk names the kind of its object.
fn changes_from_default(case: &str, rendered: &str) -> Result<String> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, rendered)?;
    let path = file.path().display().to_string();
    let format = ["--unified=1", "--minimal", "--show-function-line=^kind:"];
    let files = ["--label", "default", "--label", case, DEFAULT_GOLDEN, &path];
    // The exit code also reports that the files differ.
    let said = run("diff".as_ref(), format.iter().chain(&files))?;
    ensure!(said.err.is_empty(), "diff: {}", said.err);
    Ok(said.out)
}

/// Drops empty lines, which depend on the version of Helm.
fn without_empty_lines(rendered: &str) -> String {
    rendered
        .split_inclusive('\n')
        .filter(|line| *line != "\n")
        .collect()
}

#[test]
#[cfg_attr(
    any(missing = "helm", missing = "kubernetes-validate"),
    ignore = "needs helm and kubernetes-validate"
)]
fn kubernetes_schemas_accept_every_object() -> Result<()> {
    let (helm, validate) = (tool("helm"), tool("kubernetes-validate"));
    let files = tempfile::tempdir()?;
    let judge = |name: &str, text: &str| -> Result<support::ToolOutput> {
        let file = files.path().join(name);
        std::fs::write(&file, text)?;
        let file = file.display().to_string();
        run(&validate, ["--strict", "--kubernetes-version", "1.37.0", &file])
    };
    for case in cases()? {
        let said = judge(&case, &render_case(&helm, &case)?)?;
        ensure!(said.success, "{case}: {}{}", said.out, said.err);
    }
    let wrong = render(&helm, &[])?.replace("podManagementPolicy", "podManagmentPolicy");
    ensure!(
        !judge("wrong", &wrong)?.success,
        "kubernetes-validate accepted a misspelt field"
    );
    Ok(())
}

#[test]
#[cfg_attr(any(missing = "helm", missing = "checkov"), ignore = "needs helm and checkov")]
fn checkov_finds_no_other_problem() -> Result<()> {
    let (helm, checkov) = (tool("helm"), tool("checkov"));
    let files = tempfile::tempdir()?;
    let skipped = NOT_DONE.map(|(check, _)| check).join(",");
    for case in ["default", "outside"] {
        let file = files.path().join(format!("{case}.yaml"));
        std::fs::write(&file, render_case(&helm, case)?)?;
        let file = file.display().to_string();
        let flags = [
            "--framework",
            "kubernetes",
            "--compact",
            "--quiet",
            "--skip-check",
            &skipped,
            "--file",
            &file,
        ];
        let said = run(&checkov, flags)?;
        ensure!(said.success, "{case}: {}{}", said.out, said.err);
    }
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn the_broker_accepts_every_configuration_that_the_chart_writes() -> Result<()> {
    let helm = tool("helm");
    for case in cases()? {
        let files = tempfile::tempdir()?;
        let name = if case == "extras" {
            "flotilla-broker"
        } else {
            "flotilla"
        };
        let config = broker_config(&render_case(&helm, &case)?, name)?;
        let mounted = files.path().join("mounted").display().to_string();
        let config = config.replace("/etc/flotilla", &mounted);
        write_files_of(&config, &mounted)?;
        let file = files.path().join("flotilla.toml");
        std::fs::write(&file, &config)?;
        let of_the_pod = [
            ("FLOTILLA__NODE__NAME", "flotilla-0"),
            (
                "FLOTILLA__CLUSTER__ADVERTISE",
                "flotilla-0.flotilla-headless.mqtt.svc.cluster.local:7883",
            ),
            ("FLOTILLA__CLUSTER__ZONE", ""),
        ];
        let said = run_with(
            &program()?,
            ["check-config", "--config", &file.display().to_string()],
            &of_the_pod,
        )?;
        ensure!(said.success, "{case}: {}\n{config}", said.err);
    }
    Ok(())
}

/// Values that the schema refuses, and a part of the error.
const INVALID: [(&str, &str); 43] = [
    ("replicas=3", "additional properties 'replicas' not allowed"),
    ("replicaCount=0", "at '/replicaCount': minimum"),
    (
        "config.limits.connection_max=5",
        "additional properties 'connection_max' not allowed",
    ),
    (
        "config.cluster.seeds=a",
        "additional properties 'seeds' not allowed",
    ),
    (
        "config.durability.ack=never",
        "at '/config/durability/ack': value must be one of",
    ),
    (
        "config.limits.connect_timeout=5",
        "at '/config/limits/connect_timeout': got number, want string",
    ),
    ("config.queues.bytes_max=1Mi", "at '/config/queues/bytes_max'"),
    (
        "listeners.mqtt.protocol=udp",
        "at '/listeners/mqtt/protocol': value must be one of",
    ),
    (
        "listeners.Bad_Name.port=1999",
        "additional properties 'Bad_Name' not allowed",
    ),
    ("listeners.admin.port=1999", "'not' failed"),
    ("listeners.mqtt.port=80", "at '/listeners/mqtt/port': minimum"),
    (
        "listeners.mqtt.service.type=ExternalName",
        "at '/listeners/mqtt/service/type'",
    ),
    (
        "listeners.mqtt.service.typ=ClusterIP",
        "additional properties 'typ' not allowed",
    ),
    (
        "persistence.accessModes[0]=ReadWriteMany",
        "at '/persistence/accessModes/0'",
    ),
    ("drain.stopSeconds=5", "at '/drain/stopSeconds': minimum"),
    ("image.digest=abc", "does not match pattern"),
    ("auth.passwords.key=../users", "does not match pattern"),
    ("auth.jwt.keys=jwks.json", "at '/auth/jwt/keys'"),
    ("admin.token=x", "additional properties 'token' not allowed"),
    ("topologySpread.zone=Never", "at '/topologySpread/zone'"),
    (
        "resources.limit.memory=1Gi",
        "additional properties 'limit' not allowed",
    ),
    ("cluster.tls.mode=auto", "at '/cluster/tls/mode'"),
    ("cluster.tls.certManager.issuerRef.kind=Issuer", "issuerRef"),
    (
        "affinity.podAntiAfinity.x=y",
        "additional properties 'podAntiAfinity' not allowed",
    ),
    (
        "affinity.nodeAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].weight=1",
        "missing property 'preference'",
    ),
    (
        "dnsConfig.nameserver=x",
        "additional properties 'nameserver' not allowed",
    ),
    (
        "podSecurityContext.runAsUserId=5",
        "additional properties 'runAsUserId' not allowed",
    ),
    (
        "podSecurityContext.seccompProfile.typ=Unconfined",
        "additional properties 'typ' not allowed",
    ),
    (
        "containerSecurityContext.readOnlyRootFileSystem=true",
        "additional properties 'readOnlyRootFileSystem' not allowed",
    ),
    (
        "containerSecurityContext.capabilities.drop=ALL",
        "at '/containerSecurityContext/capabilities/drop': got string, want array",
    ),
    (
        "tolerations[0].keys=a",
        "additional properties 'keys' not allowed",
    ),
    (
        "topologySpread.extra[0].maxSkew=1",
        "at '/topologySpread/extra/0': missing properties",
    ),
    (
        "extraEnv[0].name=A,extraEnv[0].val=b",
        "additional properties 'val' not allowed",
    ),
    (
        "extraEnvFrom[0].secret.name=a",
        "additional properties 'secret' not allowed",
    ),
    (
        "extraVolumes[0].name=a,extraVolumes[0].hostpath.path=/b",
        "additional properties 'hostpath' not allowed",
    ),
    (
        "extraVolumeMounts[0].name=a,extraVolumeMounts[0].path=/b",
        "additional properties 'path' not allowed",
    ),
    (
        "initContainers[0].name=a,initContainers[0].img=b",
        "additional properties 'img' not allowed",
    ),
    ("extraContainers[0].image=b", "missing property 'name'"),
    (
        "listeners.mqtt.allowFrom[0].podselector.a=b",
        "additional properties 'podselector' not allowed",
    ),
    (
        "networkPolicy.adminFrom[0].cidr=10.0.0.0/8",
        "additional properties 'cidr' not allowed",
    ),
    (
        "networkPolicy.extraEgress[0].from[0].a=b",
        "additional properties 'from' not allowed",
    ),
    (
        "metrics.podMonitor.relabelings[0].action=dropp",
        "at '/metrics/podMonitor/relabelings/0/action'",
    ),
    (
        "metrics.prometheusRule.extraGroups[0].name=a",
        "missing property 'rules'",
    ),
];

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn unknown_and_invalid_values_are_refused() -> Result<()> {
    let helm = tool("helm");
    for (value, reason) in INVALID {
        refused(&helm, value, reason)?;
    }
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn contradicting_values_are_refused_with_a_solution() -> Result<()> {
    let helm = tool("helm");
    let tls = "listeners.mqtts.enabled=true";
    let revoked = format!("{tls},listeners.mqtts.tls.existingSecret=x,listeners.mqtts.tls.clientCa.crlKey=x");
    for (value, reason) in [
        ("enabled=false", "unless this chart is a dependency"),
        ("updateStrategy=OnDelete,updatePartition=1", "set it to 0"),
        ("cluster.tls.mode=existing-secret", "needs the name of a secret"),
        ("cluster.tls.existingSecret=x", "has no effect unless"),
        (
            "listeners.mqtt.enabled=false,listeners.ws.enabled=false",
            "no client could connect",
        ),
        ("listeners.ws.port=1883", "1883 is already used by listeners.mqtt"),
        ("admin.tokens.publishKey=x", "without admin.tokens.existingSecret"),
        ("admin.port=7883", "admin.port and cluster.port have to differ"),
        (tls, "needs a certificate"),
        (revoked.as_str(), "crlKey: has no effect without existingSecret"),
        (
            "auth.jwt.existingSecret=x",
            "the signature algorithms of the tokens",
        ),
        (
            "config.auth.jwt_keys_url=https://id.example/keys",
            "set config.auth.jwt_audience",
        ),
        ("auth.serviceCa.existingSecret=x", "has no effect without"),
        (
            "auth.passwords.existingSecret=x,config.auth.password_file=/y",
            "exclude each other",
        ),
        (
            "access.rules=allow all #,access.existingSecret=x",
            "exclude each other",
        ),
        (
            "listeners.mqtt.insecure=false",
            "the connections are not encrypted",
        ),
        (
            "listeners.mqtt.service.type=LoadBalancer",
            "would expose unencrypted connections",
        ),
        (
            "listeners.mqtt.tls.existingSecret=x",
            "has no effect for the protocol `tcp`",
        ),
        (
            "listeners.mqtt.proxyProtocol=required",
            "set the addresses of the load balancer",
        ),
        ("drain.terminationGracePeriodSeconds=57", "set at least 58"),
    ] {
        refused(&helm, value, reason)?;
    }
    Ok(())
}

pub(crate) fn refused(helm: &std::path::Path, value: &str, reason: &str) -> Result<()> {
    match render(helm, &["--set", value]) {
        Ok(_) => anyhow::bail!("{value} was accepted"),
        Err(error) => {
            ensure!(error.to_string().contains(reason), "{value}: {error}");
            Ok(())
        }
    }
}

const RELOADABLE_HEAD: &str = "\
{{/* Keys that a running broker reloads, besides those of integrations. Generated by `cargo xtask update`. */}}
{{- define \"flotilla.reloadable\" -}}
";

#[test]
fn the_chart_knows_which_settings_the_broker_reloads() -> Result<()> {
    let mut text = RELOADABLE_HEAD.to_owned();
    for section in config::Config::reference() {
        let (reloadable, others): (Vec<_>, Vec<_>) = section.keys.iter().partition(|key| key.is_reloadable());
        if section.name == "integrations" {
            ensure!(
                others.is_empty(),
                "the chart takes all keys of integrations as reloadable"
            );
        } else if !reloadable.is_empty() {
            text += &format!("{}:\n", section.name);
            text.extend(reloadable.iter().map(|key| format!("  - {}\n", key.name)));
        }
    }
    expect_generated(
        "helm/flotilla/templates/_reloadable.tpl",
        &(text + "{{- end -}}\n"),
    )
}

/// The broker's configuration and the pod template, rendered with these values.
fn configured(helm: &std::path::Path, values: &str) -> Result<(String, String)> {
    let rendered = render(helm, &["--set", values])?;
    let set = object(&rendered, "StatefulSet", "flotilla")?;
    let (_, pods) = set.split_once("\n  template:\n").context("a template")?;
    let config = object(&rendered, "ConfigMap", mounted_config_map(&rendered, "flotilla")?)?;
    Ok((config.to_owned(), pods.to_owned()))
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn only_settings_that_need_a_restart_roll_the_pods() -> Result<()> {
    let helm = tool("helm");
    let users = "auth.passwords.existingSecret=users,access.rules=deny all #";
    let (config, pods) = configured(&helm, users)?;
    for reloaded in [
        "config.limits.connections_max=500",
        "config.limits.connections_max=600",
        "config.queues.when_full=drop-new",
        "config.queues.disk_bytes_max=1GiB",
        "config.streams[0].name=$queue/jobs",
        INTEGRATION,
        "config.overload.memory_max=1GiB",
        "config.drain.connections_per_second=50",
        "config.log.level=debug",
        "access.rules=allow all #",
    ] {
        let (new_config, new_pods) = configured(&helm, &format!("{users},{reloaded}"))?;
        ensure!(
            config != new_config,
            "{reloaded} does not change the nodes' configuration"
        );
        ensure!(pods == new_pods, "{reloaded} restarts the pods");
    }
    for restarted in [
        "config.limits.handshakes_max=500",
        "config.queues.node_bytes_max=1GiB",
        "config.log.format=text",
        "config.mqtt.presence_events=true",
        "config.storage.checkpoint_interval=5m",
        "config.tenants.from={user}",
        "listeners.mqtt.tcpKeepalive=30s",
    ] {
        let (new_config, new_pods) = configured(&helm, &format!("{users},{restarted}"))?;
        ensure!(
            config != new_config,
            "{restarted} does not change the nodes' configuration"
        );
        ensure!(pods != new_pods, "{restarted} does not restart the pods");
    }
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn every_changed_setting_rolls_nodes_that_do_not_watch_their_files() -> Result<()> {
    let helm = tool("helm");
    let blind = "config.node.watch_files=0s";
    let (_, pods) = configured(&helm, blind)?;
    for change in [
        "config.limits.connections_max=500",
        "config.streams[0].name=$queue/jobs",
        INTEGRATION,
    ] {
        let (_, new_pods) = configured(&helm, &format!("{blind},{change}"))?;
        ensure!(
            pods != new_pods,
            "the pods are not restarted, so {change} has no effect"
        );
    }
    Ok(())
}

/// Parts of the schema that accept any key, and the reason.
const OPEN: [(&str, &str); 4] = [
    (
        "values.$defs.container.",
        "the fields of a container are checked, and their contents by Kubernetes",
    ),
    (
        "values.$defs.volume.",
        "like a container; there are thirty kinds of volumes",
    ),
    (
        "values.properties.extraObjects.items",
        "objects of any kind, including custom resources",
    ),
    (
        "values.properties.global",
        "values that a parent chart shares with all its subcharts",
    ),
];

#[test]
fn the_schema_refuses_unknown_keys_everywhere() -> Result<()> {
    let schema: serde_json::Value = serde_json::from_str(&read("helm/flotilla/values.schema.json")?)?;
    let mut left = vec![("values".to_owned(), &schema)];
    let mut open = Vec::new();
    while let Some((path, node)) = left.pop() {
        let is_closed = node.get("additionalProperties").is_some();
        let holds_keys = node.get("properties").is_some_and(serde_json::Value::is_object)
            || node.get("type").is_some_and(|kind| kind == "object");
        if holds_keys && !is_closed {
            open.push(path.clone());
        }
        match node {
            serde_json::Value::Object(fields) => {
                left.extend(fields.iter().map(|(key, value)| (format!("{path}.{key}"), value)));
            }
            serde_json::Value::Array(items) => left.extend(items.iter().map(|item| (path.clone(), item))),
            _ => {}
        }
    }
    let known = |path: &str| OPEN.iter().any(|(known, _)| path.starts_with(known));
    let unknown: Vec<_> = open.iter().filter(|path| !known(path)).collect();
    ensure!(unknown.is_empty(), "these objects accept any key: {unknown:?}");
    for (known, _) in OPEN {
        ensure!(
            open.iter().any(|path| path.starts_with(known)),
            "{known} no longer accepts any key; remove it from OPEN"
        );
    }
    Ok(())
}

#[test]
#[cfg_attr(missing = "readme-generator", ignore = "needs readme-generator")]
fn the_table_in_the_readme_matches_the_values() -> Result<()> {
    let generator = tool("readme-generator");
    let written = read("helm/flotilla/README.md")?;
    let files = tempfile::tempdir()?;
    let copy = files.path().join("README.md");
    std::fs::write(&copy, &written)?;
    let copy_path = copy.display().to_string();
    let said = run(
        &generator,
        ["--values", "helm/flotilla/values.yaml", "--readme", &copy_path],
    )?;
    ensure!(said.success, "{}{}", said.out, said.err);
    expect_generated("helm/flotilla/README.md", &std::fs::read_to_string(&copy)?)
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn only_a_real_installation_is_limited_to_16_replicas() -> Result<()> {
    let helm = tool("helm");
    let many = ["--set", "replicaCount=17"];
    ensure!(render(&helm, &many)?.contains("replicas: 17"));
    // The chart recognizes a real cluster by this list.
    let list = serde_json::json!({"apiVersion": "v1", "kind": "ConfigMapList", "items": []});
    let installed = KubernetesApi::start(vec![list])?.install(&helm, &many);
    ensure!(installed.is_err_and(|error| error.to_string().contains("at most 16 nodes")));
    Ok(())
}
