//! A real Kubernetes with one machine, inside a sandbox.

mod control_plane;
mod images;
mod machine;

use anyhow::Result;
use serde_json::json;

use crate::support::sandbox::Sandbox;
use crate::support::tool;

pub(crate) use images::import_flotilla;
pub(crate) use machine::remove_control_groups;

/// The address of the machine, the API server and DNS, on the bridge of the pods.
const ADDRESS: &str = "10.24.0.1";
const SERVICES: &str = "10.96.0.0/16";
/// The address of the API server for pods.
const API_SERVICE: &str = "10.96.0.1";
const PROGRAMS: &str =
    "coredns etcd kube-apiserver kube-controller-manager kube-proxy kube-scheduler kubectl kubelet";
/// Volumes for one test. None is used twice.
const VOLUMES: usize = 16;

/// Starts Kubernetes, and waits until it can run pods.
pub(crate) fn start(sandbox: &Sandbox) -> Result<()> {
    sandbox.link("bin/helm", &tool("helm"))?;
    for program in PROGRAMS.split(' ') {
        sandbox.link(
            &format!("bin/{program}"),
            &tool("kubernetes").with_file_name(program),
        )?;
    }
    machine::create_network(sandbox)?;
    control_plane::start(sandbox)?;
    machine::start(sandbox)?;
    create_volumes(sandbox)?;
    sandbox.wait_for("kubectl wait --for=condition=Ready node/machine")?;
    sandbox.wait_for("kubectl get serviceaccount default")?;
    sandbox.wait_for(&format!(
        "kubectl --server https://{API_SERVICE} --request-timeout 2s get --raw /readyz"
    ))?;
    Ok(())
}

/// Prints the state of the pods and the ends of all logs, after a failure.
pub(crate) fn print_state(sandbox: &Sandbox) {
    for commands in [
        "tail -n 5 logs/*",
        "kubectl get pods,jobs,pvc -A -o wide --request-timeout=10s",
        "kubectl get events -A --sort-by=.lastTimestamp --request-timeout=10s | tail -n 20",
        "tail -n 25 /var/log/pods/*/*/*.log",
    ] {
        println!(
            "{}",
            sandbox.shell(commands).unwrap_or_else(|error| error.to_string())
        );
    }
}

/// Volumes of the type `local` honour `fsGroup`, as those of a cloud do.
fn create_volumes(sandbox: &Sandbox) -> Result<()> {
    let mut items = vec![json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
        "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
        "provisioner": "kubernetes.io/no-provisioner",
        "volumeBindingMode": "WaitForFirstConsumer", "allowVolumeExpansion": true,
    })];
    let anywhere = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]});
    for number in 0..VOLUMES {
        let folder = sandbox.path(&format!("volumes/{number}"));
        std::fs::create_dir_all(folder.join("lost+found"))?;
        items.push(json!({
            "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": format!("volume-{number}")},
            "spec": {
                "storageClassName": "local", "capacity": {"storage": "20Gi"}, "accessModes": ["ReadWriteOnce"],
                "local": {"path": folder}, "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
            },
        }));
    }
    sandbox.write(
        "volumes.json",
        json!({"apiVersion": "v1", "kind": "List", "items": items}),
    )?;
    sandbox
        .query("kubectl create --validate=false -f volumes.json")
        .map(drop)
}
