//! The release of the manual: `flotilla` in the namespace `mqtt`, with its values in `my.yaml`.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use anyhow::{Context, Result, bail, ensure};
use harness::program;
use serde_json::Value;

use crate::support::manual::code_blocks;
use crate::support::sandbox::{self, Sandbox, eventually};
use crate::support::{kubernetes, root};

pub(super) const PAGES: [&str; 3] = [
    "docs/operation/kubernetes.md",
    "docs/operation/backup.md",
    "docs/operation/recovery.md",
];
pub(super) const UPGRADE: &str = "helm upgrade flotilla helm/flotilla -n mqtt --values my.yaml";
pub(super) const TEMPLATE: &str =
    "helm template flotilla helm/flotilla -n mqtt --values my.yaml --skip-tests";
pub(super) const CTL: &str = "kubectl -n mqtt exec flotilla-0 -- flotilla ctl";
const IMAGE: &str = concat!("registry.test/flotilla:", env!("CARGO_PKG_VERSION"));
const SHARDS: u64 = 4;
/// Values for a small machine without a load balancer.
const SMALL: &str = "
minReadySeconds: 2
drain: {loadBalancerSeconds: 1}
resources: {requests: {cpu: 100m, memory: 64Mi}}
probes: {startup: {periodSeconds: 1}, readiness: {timeoutSeconds: 10}}";

pub(super) struct Release<'a> {
    pub(super) sandbox: &'a Sandbox,
}

/// Runs a test with a Kubernetes of its own, which has the image and no release yet.
pub(super) fn with_release(test: impl FnOnce(&Release<'_>) -> Result<()>) -> Result<()> {
    sandbox::run(|sandbox| {
        let release = Release { sandbox };
        let result = release.prepare().and_then(|()| test(&release));
        result.inspect_err(|_| kubernetes::print_state(sandbox))
    })
}

/// All blocks of a section in one language, with the placeholders filled in. It fails unless there
/// are `N`, so that a new block gets its test.
pub(super) fn blocks<const N: usize>(section: &str, language: &str) -> Result<[String; N]> {
    let mut found = Vec::new();
    for page in PAGES {
        for block in code_blocks(page)? {
            if block.section == section && block.language == language {
                found.push(block.text.replace("REGISTRY", "registry.test"));
            }
        }
    }
    found
        .try_into()
        .ok()
        .with_context(|| format!("{section:?} does not have {N} blocks of {language}"))
}

impl Release<'_> {
    fn prepare(&self) -> Result<()> {
        kubernetes::start(self.sandbox)?;
        kubernetes::import_flotilla(self.sandbox, IMAGE, &program()?)?;
        self.sandbox.link("bin/flotilla", &program()?)?;
        self.sandbox.link("helm", &root().join("helm"))?;
        // A chart that prints its values, so that Helm does the merging of YAML.
        self.sandbox.write(
            "merge/Chart.yaml",
            "{apiVersion: v2, name: merge, version: 1.0.0}",
        )?;
        self.sandbox
            .write("merge/templates/values.yaml", "{{ toYaml .Values }}")?;
        self.sandbox.write(
            "my.yaml",
            format!("{SMALL}\nconfig: {{storage: {{shards: {SHARDS}}}}}"),
        )?;
        // Other tests share the machine, and a starved node is not the subject here.
        self.set("config: {cluster: {lease_timeout: 15s, down_after: 20s}}")?;
        // The clients of the load have no password.
        self.set_example("Anonymous clients")?;
        self.set_example("Install")
    }

    pub(super) fn shell(&self, commands: &str) -> Result<String> {
        self.sandbox.shell(commands)
    }

    /// Runs the only block of commands in a section of the manual.
    pub(super) fn follow(&self, section: &str) -> Result<String> {
        let [commands] = blocks(section, "sh")?;
        self.shell(&commands)
    }

    /// Adds values to `my.yaml`.
    pub(super) fn set(&self, values: &str) -> Result<()> {
        self.sandbox.write("more.yaml", format!("---\n{values}\n"))?;
        let merged = self
            .sandbox
            .query("helm template ./merge -f my.yaml -f more.yaml")?;
        self.sandbox.write("my.yaml", merged)
    }

    /// Adds the values of a section of the manual.
    pub(super) fn set_example(&self, section: &str) -> Result<()> {
        let [values] = blocks(section, "yaml")?;
        self.set(&values)
    }

    /// Follows the manual, but with the imported image.
    pub(super) fn install(&self) -> Result<()> {
        let [commands] = blocks("Install", "sh")?;
        for command in commands.lines().filter(|line| !line.starts_with("docker ")) {
            if command.starts_with("helm install") {
                self.shell(command)?;
            } else {
                // These only check. On a busy machine, kube-proxy lags behind the pods' readiness.
                eventually(|| self.shell(command))?;
            }
        }
        self.wait_for_members(self.pod_ids()?.len())
    }

    /// Adds values, upgrades, and waits for the rollout.
    pub(super) fn upgrade(&self, values: &str) -> Result<()> {
        self.set(values)?;
        self.follow("Upgrades and rollbacks").map(drop)
    }

    /// Expects that a command fails with this text, and changes nothing that pods depend on.
    pub(super) fn expect_refusal(&self, command: &str, reason: &str) -> Result<()> {
        let state = "kubectl -n mqtt get statefulset flotilla --ignore-not-found -o jsonpath={.spec}
                     kubectl -n mqtt get configmap --field-selector metadata.name!=flotilla-upgrade -o yaml";
        let before = self.sandbox.query(state)?;
        let Err(error) = self.shell(command) else {
            bail!("accepted: {command}");
        };
        ensure!(
            error.to_string().replace(command, "").contains(reason),
            "no `{reason}` in: {error}"
        );
        ensure!(self.sandbox.query(state)? == before, "the release has changed");
        Ok(())
    }

    /// Waits until all pods have the latest template and are ready.
    pub(super) fn wait_for_pods(&self) -> Result<()> {
        self.shell("kubectl -n mqtt rollout status statefulset/flotilla")
            .map(drop)
    }

    /// Waits until so many pods are ready members, and every shard has three copies.
    pub(super) fn wait_for_members(&self, count: usize) -> Result<()> {
        let ready = format!("--for=jsonpath={{.status.readyReplicas}}={count}");
        self.sandbox
            .wait_for(&format!("kubectl -n mqtt wait statefulset/flotilla {ready}"))?;
        eventually(|| {
            let status = self
                .sandbox
                .query(&format!("{CTL} cluster status --output json"))?;
            let status: Value = serde_json::from_str(&status)?;
            let members = status["members"].as_array().context("members")?;
            let sum = |key| {
                members
                    .iter()
                    .filter_map(|member| member[key].as_u64())
                    .sum::<u64>()
            };
            let are_up = members.len() == count && members.iter().all(|member| member["state"] == "up");
            ensure!(
                are_up && sum("shards_held") == 3 * SHARDS && sum("shards_led") == SHARDS,
                "{status}"
            );
            ensure!(self.pod_ids()?.len() == count, "a surplus pod is left");
            Ok(())
        })
    }

    /// Waits until all Jobs have ended, and fails if one of them has failed.
    pub(super) fn wait_for_jobs(&self) -> Result<()> {
        let wait = "kubectl -n mqtt wait job --all";
        self.shell(&format!(
            "{wait} --for=jsonpath={{.status.conditions[0].status}}=True --timeout=5m"
        ))?;
        self.shell(&format!("{wait} --for=condition=complete --timeout=1m"))
            .map(drop)
    }

    /// The id and the data of the secret for TLS between the nodes.
    pub(super) fn cluster_secret(&self) -> Result<String> {
        self.sandbox
            .query("kubectl -n mqtt get secret flotilla-cluster-tls -o jsonpath={.metadata.uid}{.data}")
    }

    pub(super) fn pod_ids(&self) -> Result<BTreeSet<String>> {
        let list = "kubectl -n mqtt get pods -l app.kubernetes.io/name=flotilla -o jsonpath={.items[*].metadata.uid}";
        Ok(self
            .sandbox
            .query(list)?
            .split_whitespace()
            .map(str::to_owned)
            .collect())
    }

    pub(super) fn mqtt_address(&self) -> Result<SocketAddr> {
        self.service_address("flotilla-mqtt", 1883)
    }

    pub(super) fn service_address(&self, service: &str, port: u16) -> Result<SocketAddr> {
        let get = format!("kubectl -n mqtt get service {service} -o jsonpath={{.spec.clusterIP}}");
        Ok(SocketAddr::new(self.sandbox.query(&get)?.parse()?, port))
    }

    /// Creates a secret with a certificate for the pods, from a CA of its own.
    pub(super) fn create_certificate(&self, secret: &str) -> Result<()> {
        let domain = "flotilla-headless.mqtt.svc.cluster.local";
        let folder = self.sandbox.path(secret);
        std::fs::create_dir(&folder)?;
        harness::write_peer_certificate(&folder, &[domain.to_owned(), format!("*.{domain}")])?;
        let files = "--from-file=ca.crt=ca.pem --from-file=tls.crt=node.pem --from-file=tls.key=node.key";
        self.shell(&format!(
            "cd {secret} && kubectl -n mqtt create secret generic {secret} {files}"
        ))
        .map(drop)
    }
}
