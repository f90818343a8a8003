//! The machine that runs the pods: its network, containerd, the kubelet and kube-proxy.

use std::ffi::OsString;
use std::fs::{self, DirEntry};
use std::path::Path;

use anyhow::Result;
use serde_json::json;

use super::{ADDRESS, SERVICES, images};
use crate::support::sandbox::Sandbox;

/// The kubelet would set these for the whole host. Files mounted over them show it these values.
const KERNEL_SETTINGS: [(&str, u32); 6] = [
    ("vm/overcommit_memory", 1),
    ("vm/panic_on_oom", 0),
    ("kernel/panic", 10),
    ("kernel/panic_on_oops", 1),
    ("kernel/keys/root_maxkeys", 1_000_000),
    ("kernel/keys/root_maxbytes", 25_000_000),
];

/// With `disable_cgroup`, each container gets a plain control group below that of the test.
/// Otherwise all pods together would have the weight of one thread, and starve beside other tests.
const CONTAINERD: &str = "version = 2
disabled_plugins = ['io.containerd.internal.v1.opt']
[plugins.'io.containerd.grpc.v1.cri']
sandbox_image = 'pause:1'
restrict_oom_score_adj = true
disable_apparmor = true
disable_cgroup = true
cni = {bin_dir = '/usr/lib/cni', conf_dir = '/run/networks'}
";

pub(super) fn create_network(sandbox: &Sandbox) -> Result<()> {
    // Without an address of its own, the bridge would change it when pods come and go.
    sandbox.query("ip link add pods address 02:00:00:00:00:01 type bridge")?;
    sandbox.query("ip link set pods up promisc on")?;
    sandbox.query(&format!("ip address add {ADDRESS}/16 dev pods"))?;
    sandbox.query(&format!("ip route add {SERVICES} dev pods"))?;
    // This setting belongs to the network namespace.
    fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
    let network = json!({
        "cniVersion": "0.4.0", "name": "pods", "type": "bridge", "bridge": "pods",
        "ipam": {"type": "host-local", "subnet": "10.24.0.0/16", "routes": [{"dst": SERVICES, "gw": ADDRESS}]},
    });
    sandbox.write("/run/networks/pods.conf", network)
}

pub(super) fn start(sandbox: &Sandbox) -> Result<()> {
    for (name, value) in KERNEL_SETTINGS {
        sandbox.write(&format!("settings/{name}"), value)?;
        sandbox.query(&format!("mount --bind settings/{name} /proc/sys/{name}"))?;
    }
    sandbox.query("mkdir containerd /var/lib/containerd && mount --bind containerd /var/lib/containerd")?;
    // `unshare` has cut the ties to the host's mounts, so this shares them only with containers.
    sandbox.query("mount --make-rshared /")?;
    sandbox.write("containerd.toml", CONTAINERD)?;
    sandbox.serve("containerd", "--config containerd.toml")?;
    sandbox.wait_for("ctr version")?;
    images::import_pause(sandbox)?;
    let kubelet = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
        "authentication": {"anonymous": {"enabled": true}, "webhook": {"enabled": false}},
        "authorization": {"mode": "AlwaysAllow"},
        "clusterDNS": [ADDRESS], "clusterDomain": "cluster.local", "resolvConf": "",
        "volumePluginDir": "/run/volume-plugins", "syncFrequency": "10s",
        // The kubelet neither manages the host's resources, nor reacts to their use by others.
        "failCgroupV1": false, "failSwapOn": false, "cgroupsPerQOS": false, "enforceNodeAllocatable": [],
        "oomScoreAdj": 0, "localStorageCapacityIsolation": false,
        "evictionHard": {"memory.available": "1Mi"}, "imageGCHighThresholdPercent": 100,
    });
    sandbox.write("kubelet.json", kubelet)?;
    let access = "--kubeconfig kubeconfig --hostname-override machine";
    sandbox.serve(
        "kubelet",
        &format!("{access} --config kubelet.json --node-ip {ADDRESS}"),
    )?;
    sandbox.wait_for("kubectl get node machine")?;
    // The size of the connection table is a setting of the whole host.
    sandbox.serve(
        "kube-proxy",
        &format!("{access} --conntrack-max-per-core 0 --oom-score-adj 0"),
    )
}

/// Removes the control groups of a sandbox's containers, which outlive its namespaces.
pub(crate) fn remove_control_groups(folder: &Path) {
    let state = folder.join("containerd/io.containerd.grpc.v1.cri");
    let containers = subfolders(&state.join("containers")).chain(subfolders(&state.join("sandboxes")));
    let ids: Vec<OsString> = containers.map(|container| container.file_name()).collect();
    let mut groups: Vec<DirEntry> = subfolders(Path::new("/sys/fs/cgroup")).collect();
    while let Some(group) = groups.pop() {
        if !ids.contains(&group.file_name()) {
            groups.extend(subfolders(&group.path()));
        } else if let Err(error) = fs::remove_dir(group.path()) {
            println!("{} is left: {error}", group.path().display());
        }
    }
}

fn subfolders(folder: &Path) -> impl Iterator<Item = DirEntry> + use<> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
}
