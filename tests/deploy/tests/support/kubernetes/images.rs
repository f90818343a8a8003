//! Container images of one program and its libraries, made without a registry.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::support::sandbox::Sandbox;

/// Imports a build of Flotilla with the settings of `deploy/Dockerfile`.
pub(crate) fn import_flotilla(sandbox: &Sandbox, name: &str, program: &Path) -> Result<()> {
    let settings = json!({
        "Entrypoint": ["/usr/bin/flotilla"], "Cmd": ["start"], "User": "65532:65532",
        "Env": ["PATH=/usr/bin", "FLOTILLA__NODE__DATA_DIR=/var/lib/flotilla"],
    });
    // Integrations with TLS need the system's CAs, so one certificate stands in for them.
    sandbox.query("install -D api.crt image/files/etc/ssl/certs/ca-certificates.crt")?;
    import(sandbox, name, program, &settings)
}

/// Imports the image that holds the namespaces of a pod.
pub(super) fn import_pause(sandbox: &Sandbox) -> Result<()> {
    let settings = json!({"Entrypoint": ["/usr/bin/sleep", "infinity"]});
    import(sandbox, "pause:1", Path::new("/bin/sleep"), &settings)
}

fn import(sandbox: &Sandbox, name: &str, program: &Path, settings: &Value) -> Result<()> {
    let entrypoint = settings["Entrypoint"][0].as_str().context("an entry point")?;
    let inside = format!("image/files{entrypoint}");
    sandbox.query("mkdir -p image/files/usr/bin image/files/var/lib/flotilla")?;
    fs::copy(program, sandbox.path(&inside))?;
    let libraries = sandbox.query(&format!("ldd {inside}"))?;
    for (file, path) in test_tools::ldd::files_for_image(&libraries) {
        let (file, path) = (file.display(), path.display());
        sandbox.query(&format!("install -D {file} image/files/{path}"))?;
    }
    sandbox.query("tar -C image/files --owner=65532 --group=65532 --mode=a+rX -cf image/layer .")?;
    let digest = sandbox.query("openssl sha256 -r image/layer | cut -c-64")?;
    let architecture = if cfg!(target_arch = "aarch64") {
        "arm64"
    } else {
        "amd64"
    };
    let config = json!({
        "os": "linux", "architecture": architecture, "config": settings,
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{digest}")]},
    });
    sandbox.write("image/config", config)?;
    sandbox.write(
        "image/manifest.json",
        json!([{"Config": "config", "RepoTags": [name], "Layers": ["layer"]}]),
    )?;
    sandbox.query("tar -C image -c manifest.json config layer | ctr -n k8s.io images import -")?;
    Ok(fs::remove_dir_all(sandbox.path("image"))?)
}
