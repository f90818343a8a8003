//! The API server with its store, the controllers, and DNS.

use anyhow::Result;
use serde_json::json;

use super::{ADDRESS, API_SERVICE, SERVICES};
use crate::support::sandbox::Sandbox;

pub(super) fn start(sandbox: &Sandbox) -> Result<()> {
    write_credentials(sandbox)?;
    // In memory, so that a busy disk cannot stall the API.
    sandbox.serve("etcd", "--data-dir /run/etcd")?;
    let api_server = format!(
        "--etcd-servers http://127.0.0.1:2379 --advertise-address {ADDRESS} --token-auth-file api.tokens \
         --tls-cert-file api.crt --tls-private-key-file api.key --service-account-issuer test \
         --authorization-mode RBAC \
         --service-account-key-file api.crt --service-account-signing-key-file api.key \
         --service-cluster-ip-range {SERVICES} --kubelet-preferred-address-types InternalIP"
    );
    sandbox.serve("kube-apiserver", &api_server)?;
    sandbox.wait_for("kubectl get --raw /readyz")?;
    let single = "--kubeconfig kubeconfig --leader-elect=false --secure-port 0";
    sandbox.serve("kube-scheduler", single)?;
    sandbox.serve(
        "kube-controller-manager",
        &format!("{single} --node-monitor-grace-period 15m --root-ca-file api.crt"),
    )?;
    // Many clusters cache answers for 30 seconds, also those for missing names.
    let zone = "kubernetes cluster.local {\n kubeconfig kubeconfig test\n ttl 30\n}";
    sandbox.write(
        "Corefile",
        format!(".:53 {{\nbind {ADDRESS}\n{zone}\ncache 30\n}}\n"),
    )?;
    sandbox.serve("coredns", "")
}

/// One certificate and one token serve all components. Pods have only the rights of their service account.
fn write_credentials(sandbox: &Sandbox) -> Result<()> {
    sandbox.query(&format!(
        "openssl req -x509 -newkey rsa:2048 -nodes -keyout api.key -out api.crt -subj /CN=kubernetes \
         -addext subjectAltName=IP:{ADDRESS},IP:{API_SERVICE},DNS:kubernetes.default.svc"
    ))?;
    let token = sandbox.query("openssl rand -hex 16")?;
    sandbox.write("api.tokens", format!("{token},admin,1,system:masters\n"))?;
    let cluster = json!({"server": format!("https://{ADDRESS}:6443"), "certificate-authority": sandbox.path("api.crt")});
    let access = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "users": [{"name": "test", "user": {"token": token}}],
        "clusters": [{"name": "test", "cluster": cluster}],
    });
    sandbox.write("kubeconfig", access)
}
