//! Known pitfalls of charts for brokers. Each test shows that this chart avoids one.

use anyhow::{Context, Result, ensure};

use crate::gitops::job_object;
use crate::support::{broker_config, object, read, render, render_case, root, run, tool};

const IMAGE: &str = concat!("image: flotilla:", env!("CARGO_PKG_VERSION"));

/// Renders the chart with these values.
fn with(values: &str) -> Result<String> {
    render(&tool("helm"), &["--set", values])
}

fn nodes(rendered: &str) -> Result<&str> {
    object(rendered, "StatefulSet", "flotilla")
}

/// The pod that `helm test` runs.
fn test(rendered: &str) -> Result<&str> {
    job_object(rendered, "Pod", "test")
}

fn needs(text: &str, lines: &[&str]) -> Result<()> {
    for line in lines {
        ensure!(text.contains(line), "`{line}` is missing in:\n{text}");
    }
    Ok(())
}

fn lacks(text: &str, words: &[&str]) -> Result<()> {
    for word in words {
        ensure!(!text.contains(word), "`{word}` must not be in:\n{text}");
    }
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn a_new_version_of_the_chart_alone_does_not_change_the_stateful_set() -> Result<()> {
    let helm = tool("helm");
    let copy = tempfile::tempdir()?;
    let newer = copy.path().join("flotilla");
    let copied = run(
        "cp".as_ref(),
        ["-r", "helm/flotilla", &newer.display().to_string()],
    )?;
    ensure!(copied.success, "{}", copied.err);
    let chart = read("helm/flotilla/Chart.yaml")?;
    std::fs::write(
        newer.join("Chart.yaml"),
        chart.replace(concat!("version: ", env!("CARGO_PKG_VERSION")), "version: 9.9.9"),
    )?;
    let today = render(&helm, &[])?;
    let said = run(
        &helm,
        [
            "template",
            "flotilla",
            &newer.display().to_string(),
            "--namespace",
            "mqtt",
        ],
    )?;
    ensure!(
        said.success && said.out.contains("flotilla-9.9.9"),
        "{}",
        said.err
    );
    let spec = |rendered: &str| -> Result<String> {
        let (_, spec) = nodes(rendered)?.split_once("\nspec:\n").context("a spec")?;
        Ok(spec.to_owned())
    };
    // The whole StatefulSet is compared, so a new chart version alone restarts no pod.
    ensure!(
        spec(&today)? == spec(&said.out)?,
        "the StatefulSet changes with the chart's version"
    );
    lacks(&spec(&today)?, &["helm.sh/chart"])
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn pods_start_in_parallel_and_find_each_other_before_they_are_ready() -> Result<()> {
    let rendered = with("replicaCount=3")?;
    needs(nodes(&rendered)?, &["podManagementPolicy: Parallel"])?;
    let headless = object(&rendered, "Service", "flotilla-headless")?;
    needs(headless, &["clusterIP: None", "publishNotReadyAddresses: true"])
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn data_lies_on_a_volume_that_outlives_the_release() -> Result<()> {
    let rendered = with("replicaCount=3")?;
    needs(
        &broker_config(&rendered, "flotilla")?,
        &["data_dir = \"/var/lib/flotilla\""],
    )?;
    let kept = [
        "mountPath: /var/lib/flotilla",
        "volumeClaimTemplates:",
        "whenDeleted: Retain",
        "whenScaled: Retain",
    ];
    needs(nodes(&rendered)?, &kept)
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn the_volume_belongs_to_the_user_of_the_container() -> Result<()> {
    let rendered = with("replicaCount=3")?;
    needs(
        nodes(&rendered)?,
        &[
            "fsGroup: 65532",
            "runAsUser: 65532",
            "fsGroupChangePolicy: OnRootMismatch",
        ],
    )
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn only_pods_that_are_ready_get_clients() -> Result<()> {
    let rendered = with("replicaCount=3")?;
    let (_, readiness) = nodes(&rendered)?
        .split_once("readinessProbe:")
        .context("a readiness probe")?;
    let (readiness, liveness) = readiness
        .split_once("livenessProbe:")
        .context("a liveness probe")?;
    needs(readiness, &["path: /readyz"])?;
    // The liveness probe does not depend on the cluster, so a partition restarts no pod.
    needs(liveness, &["path: /livez"])?;
    lacks(
        object(&rendered, "Service", "flotilla-mqtt")?,
        &["publishNotReadyAddresses"],
    )
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn recovery_may_take_an_hour_before_a_probe_counts() -> Result<()> {
    let rendered = with("replicaCount=3")?;
    // The startup probe allows an hour, during which the other probes do not run.
    needs(
        nodes(&rendered)?,
        &[
            "path: /startupz\n              port: admin\n            periodSeconds: 5\n            failureThreshold: 720",
        ],
    )
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn the_service_selects_a_pod_by_labels_that_survive_restarts() -> Result<()> {
    let rendered = with("replicaCount=3")?;
    lacks(&rendered, &["readinessGates"])?;
    let (_, selector) = object(&rendered, "Service", "flotilla-mqtt")?
        .split_once("selector:\n")
        .context("a selector")?;
    let selector: Vec<&str> = selector.lines().take(3).map(str::trim).collect();
    let stable = [
        "app.kubernetes.io/name: flotilla",
        "app.kubernetes.io/instance: flotilla",
        "ports:",
    ];
    ensure!(selector == stable, "{selector:?}");
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn a_rolling_update_gives_clients_time_between_two_pods() -> Result<()> {
    let rendered = with("minReadySeconds=25")?;
    needs(nodes(&rendered)?, &["minReadySeconds: 25", "type: RollingUpdate"])
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn a_pod_runs_no_script_when_it_starts_or_stops() -> Result<()> {
    let rendered = with("replicaCount=3")?;
    // The image has no shell. The preStop hook only waits until load balancers have noticed.
    lacks(nodes(&rendered)?, &["command:", "exec:", "initContainers:"])?;
    needs(
        nodes(&rendered)?,
        &["preStop:\n              sleep:\n                seconds: 8"],
    )
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn the_grace_period_covers_the_whole_shutdown() -> Result<()> {
    let rendered = with("drain.loadBalancerSeconds=15,drain.stopSeconds=100")?;
    needs(nodes(&rendered)?, &["terminationGracePeriodSeconds: 135"])?;
    needs(
        &broker_config(&rendered, "flotilla")?,
        &["stop_timeout = \"100s\""],
    )
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn plain_text_stays_inside_the_cluster_when_tls_is_published() -> Result<()> {
    let outside = "listeners.mqtts.enabled=true,listeners.mqtts.allowAnonymous=true,\
                   listeners.mqtts.tls.existingSecret=x,listeners.mqtts.service.type=LoadBalancer";
    let rendered = with(outside)?;
    needs(
        object(&rendered, "Service", "flotilla-mqtts")?,
        &["type: LoadBalancer"],
    )?;
    needs(
        object(&rendered, "Service", "flotilla-mqtt")?,
        &["type: ClusterIP"],
    )?;
    let rendered = with(&format!("{outside},listeners.mqtt.enabled=false"))?;
    ensure!(
        object(&rendered, "Service", "flotilla-mqtt").is_err(),
        "a disabled listener has a service"
    );
    lacks(&rendered, &[": 1883", ":1883"])
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn websocket_clients_keep_their_address_behind_a_load_balancer() -> Result<()> {
    let values = "listeners.ws.proxyProtocol=required,listeners.ws.proxyTrusted[0]=10.0.0.0/8,\
                  listeners.ws.service.type=LoadBalancer,listeners.ws.service.exposePlainText=true,\
                  listeners.ws.service.externalTrafficPolicy=Local";
    let rendered = with(values)?;
    needs(
        object(&rendered, "Service", "flotilla-ws")?,
        &["externalTrafficPolicy: Local"],
    )?;
    let config = broker_config(&rendered, "flotilla")?;
    let (_, ws) = config.split_once("name = \"ws\"").context("the listener ws")?;
    needs(
        ws,
        &[
            "proxy_protocol = \"required\"",
            "proxy_trusted = [\"10.0.0.0/8\"]",
        ],
    )?;
    lacks(
        config.split_once("name = \"ws\"").context("ws")?.0,
        &["proxy_protocol"],
    )
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn certificates_are_mounted_as_folders_so_that_renewals_arrive() -> Result<()> {
    let helm = tool("helm");
    // Kubernetes updates mounted folders, but not single files.
    lacks(&render_case(&helm, "outside")?, &["subPath:"])
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn the_disruption_budget_keeps_a_majority() -> Result<()> {
    for (values, most) in [
        ("replicaCount=3", Some(1)),
        ("replicaCount=5", Some(1)),
        ("replicaCount=5,config.cluster.replication_factor=5", Some(2)),
        (
            "replicaCount=5,config.cluster.replication_factor=5,config.cluster.meta_voters_max=3",
            Some(1),
        ),
        // A budget that can never be met would block every drain.
        ("replicaCount=2", None),
        ("replicaCount=1", None),
    ] {
        let rendered = with(values)?;
        match (object(&rendered, "PodDisruptionBudget", "flotilla"), most) {
            (Ok(budget), Some(most)) => {
                let line = format!("maxUnavailable: {most}\n");
                needs(budget, &[line.as_str(), "AlwaysAllow"])?;
            }
            (Err(_), None) => {}
            (found, _) => anyhow::bail!("{values}: {found:?}"),
        }
    }
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn a_change_of_size_rolls_no_pod() -> Result<()> {
    let checksum = |rendered: &str| {
        rendered
            .lines()
            .find(|line| line.contains("checksum/config"))
            .map(str::to_owned)
    };
    let (three, five) = (with("replicaCount=3")?, with("replicaCount=5")?);
    ensure!(
        checksum(&three).is_some() && checksum(&three) == checksum(&five),
        "a change of size changes the checksum"
    );
    let changed = with("config.mqtt.maximum_qos=1")?;
    ensure!(
        checksum(&three) != checksum(&changed),
        "a changed configuration does not change the checksum"
    );
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn the_chart_depends_on_no_other_chart_or_image() -> Result<()> {
    lacks(&read("helm/flotilla/Chart.yaml")?, &["dependencies"])?;
    let rendered = with("replicaCount=3")?;
    let images: Vec<&str> = rendered
        .lines()
        .filter(|line| line.contains("image: "))
        .map(str::trim)
        .collect();
    ensure!(
        images.len() >= 2 && images.iter().all(|image| *image == IMAGE),
        "{images:?}"
    );
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn only_the_hook_for_the_secret_has_api_rights_and_no_pod_has_a_password() -> Result<()> {
    let helm = tool("helm");
    for case in ["default", "outside", "extras"] {
        let rendered = render_case(&helm, case)?;
        let (hook, others): (Vec<&str>, Vec<&str>) = rendered
            .split("\n---\n")
            .partition(|object| object.contains("templates/secret-hook.yaml"));
        lacks(
            &hook.concat(),
            &["ClusterRole", "name: flotilla,", "serviceAccountName: flotilla\n"],
        )?;
        let rendered = others.concat();
        lacks(
            &rendered,
            &[
                "kind: Role",
                "kind: ClusterRole",
                "RoleBinding",
                "password",
                "privileged: true",
                "hostPath",
            ],
        )?;
        ensure!(!rendered.contains("automountServiceAccountToken: true"), "{case}");
    }
    // The test pod gets an API token only if the values name a secret with tokens.
    let rendered = render(&helm, &[])?;
    lacks(test(&rendered)?, &["TOKEN"])?;
    let with_tokens = render(&helm, &["--set", "admin.tokens.existingSecret=operators"])?;
    needs(
        test(&with_tokens)?,
        &["name: FLOTILLA_TOKEN_FILE", "secretName: operators"],
    )?;
    needs(
        nodes(&with_tokens)?,
        &["name: FLOTILLA_TOKEN_FILE", "secretName: operators"],
    )?;
    let hardened = [
        "automountServiceAccountToken: false",
        "enableServiceLinks: false",
        "runAsNonRoot: true",
        "type: RuntimeDefault",
        "allowPrivilegeEscalation: false",
        "readOnlyRootFilesystem: true",
        "- ALL",
    ];
    needs(nodes(&rendered)?, &hardened)
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn cert_manager_keeps_the_key_of_the_authority_when_it_renews() -> Result<()> {
    let rendered = with("cluster.tls.mode=cert-manager")?;
    let authority = object(&rendered, "Certificate", "flotilla-cluster-ca")?;
    needs(authority, &["isCA: true", "rotationPolicy: Never"])?;
    let of_the_nodes = object(&rendered, "Certificate", "flotilla-cluster-tls")?;
    needs(of_the_nodes, &["rotationPolicy: Always"])
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn a_parent_chart_can_enable_and_disable_the_chart() -> Result<()> {
    let helm = tool("helm");
    let parent = tempfile::tempdir()?;
    let folder = parent.path().display().to_string();
    std::fs::create_dir(parent.path().join("charts"))?;
    let copied = run(
        "cp".as_ref(),
        ["-r", "helm/flotilla", &format!("{folder}/charts")],
    )?;
    ensure!(copied.success, "{}", copied.err);
    std::fs::write(
        parent.path().join("Chart.yaml"),
        "apiVersion: v2\nname: parent\nversion: 1.0.0\n\
         dependencies: [{name: flotilla, version: '*', condition: flotilla.enabled}]\n",
    )?;
    for enabled in [true, false] {
        let values = format!("flotilla.enabled={enabled},global.team=messaging");
        let said = run(&helm, ["template", "flotilla", &folder, "--set", &values])?;
        ensure!(said.success, "{values}: {}", said.err);
        ensure!(nodes(&said.out).is_ok() == enabled, "{values}: {}", said.out);
    }
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn a_listener_with_a_dual_stack_service_accepts_ipv6() -> Result<()> {
    let rendered = with("listeners.mqtt.service.ipFamilyPolicy=RequireDualStack")?;
    needs(
        &broker_config(&rendered, "flotilla")?,
        &["bind = \"[::]:1883\"", "bind = \"0.0.0.0:8083\""],
    )
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn every_port_accepts_ipv6_and_ctl_does_not_need_it() -> Result<()> {
    let rendered = with("bindAddress=[::]")?;
    lacks(&broker_config(&rendered, "flotilla")?, &["0.0.0.0"])?;
    needs(nodes(&rendered)?, &["value: \"127.0.0.1:9100\""])
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn openshift_assigns_the_ids_unless_the_values_name_others() -> Result<()> {
    let helm = tool("helm");
    let openshift = "--api-versions=security.openshift.io/v1";
    let assigned = render(&helm, &[openshift])?;
    for pod in [nodes(&assigned)?, test(&assigned)?] {
        lacks(pod, &["runAsUser:", "runAsGroup:", "fsGroup:"])?;
        needs(pod, &["runAsNonRoot: true", "type: RuntimeDefault"])?;
    }
    let named = render(&helm, &[openshift, "--set", "podSecurityContext.runAsGroup=0"])?;
    needs(
        nodes(&named)?,
        &["runAsUser: 65532", "runAsGroup: 0", "fsGroup: 65532"],
    )
}

#[test]
fn the_chart_has_no_autoscaler() -> Result<()> {
    ensure!(
        !root().join("helm/flotilla/templates/hpa.yaml").exists(),
        "the chart has an autoscaler"
    );
    Ok(())
}
