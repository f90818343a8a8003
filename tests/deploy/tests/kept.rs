//! Certificates between nodes are created once, and upgrades keep them.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::support::{KubernetesApi, object, run, tool};

/// An empty list, from which the chart learns that Helm itself applies it.
pub(crate) fn no_config_maps() -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMapList", "items": []})
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn an_upgrade_keeps_the_certificates_of_the_first_install() -> Result<()> {
    let helm = tool("helm");
    let api = KubernetesApi::start(vec![json!({
        "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls",
        "metadata": {"name": "flotilla-cluster-tls", "namespace": "mqtt"},
        "data": {"ca.crt": "S0VQVC1DQQ==", "tls.crt": "S0VQVC1DUlQ=", "tls.key": "S0VQVC1LRVk="},
    })])?;
    let rendered = api.upgrade(&helm, &[])?;
    let kept = object(&rendered, "Secret", "flotilla-cluster-tls")?;
    for line in [
        "ca.crt: S0VQVC1DQQ==",
        "tls.crt: S0VQVC1DUlQ=",
        "tls.key: S0VQVC1LRVk=",
        "helm.sh/resource-policy: keep",
        "Prune=false,Delete=false",
    ] {
        ensure!(kept.contains(line), "{kept}");
    }
    Ok(())
}

#[test]
#[cfg_attr(any(missing = "helm", missing = "openssl"), ignore = "needs helm and openssl")]
fn an_install_by_helm_gets_an_authority_and_a_certificate_for_every_node() -> Result<()> {
    let (helm, openssl) = (tool("helm"), tool("openssl"));
    let rendered = KubernetesApi::start(vec![no_config_maps()])?.install(&helm, &[])?;
    let secret = object(&rendered, "Secret", "flotilla-cluster-tls")?;
    let files = tempfile::tempdir()?;
    for key in ["ca.crt", "tls.crt", "tls.key"] {
        let line = secret
            .lines()
            .find_map(|line| line.trim().strip_prefix(&format!("{key}: ")).map(str::to_owned));
        let (encoded, decoded) = (files.path().join("encoded"), files.path().join(key));
        std::fs::write(&encoded, line.with_context(|| key.to_owned())?)?;
        let (encoded, decoded) = (encoded.display().to_string(), decoded.display().to_string());
        let said = run(
            &openssl,
            ["base64", "-d", "-A", "-in", &encoded, "-out", &decoded],
        )?;
        ensure!(said.success, "{}", said.err);
    }
    let path = |name: &str| files.path().join(name).display().to_string();
    for node in [
        "flotilla-headless",
        "flotilla-0.flotilla-headless",
        "flotilla-99.flotilla-headless",
    ] {
        let name = format!("{node}.mqtt.svc.cluster.local");
        for purpose in ["sslserver", "sslclient"] {
            let said = run(
                &openssl,
                [
                    "verify",
                    "-CAfile",
                    &path("ca.crt"),
                    "-purpose",
                    purpose,
                    "-verify_hostname",
                    &name,
                    &path("tls.crt"),
                ],
            )?;
            ensure!(said.success, "{name}, {purpose}: {}{}", said.out, said.err);
        }
    }
    ensure!(
        !secret.contains("ca.key"),
        "the secret contains the key of the authority"
    );
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn the_secret_of_the_hook_never_enters_a_release() -> Result<()> {
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "data": {"tls.key": "S0VQVC1LRVk="},
        "metadata": {"name": "flotilla-cluster-tls", "labels": {"flotilla/created-by": "hook"}},
    });
    for objects in [vec![secret.clone()], vec![secret, no_config_maps()]] {
        let rendered = KubernetesApi::start(objects)?.upgrade(&tool("helm"), &[])?;
        ensure!(!rendered.contains("kind: Secret") && !rendered.contains("create-secret"));
    }
    Ok(())
}
