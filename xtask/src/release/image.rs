//! The container image, made without an engine. The file is an OCI image layout that also has
//! Docker's `manifest.json`, so that tools for either format load it.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::binary::Binary;
use super::contents::Contents;
use super::files::{self, Packer};
use crate::step;

/// User and group of the process.
const USER: u32 = 65532;
const MEDIA_TYPE: &str = "application/vnd.oci.image";
/// Debian's public certificate authorities. The machine's own bundle may also have private ones.
const AUTHORITIES: &str = "/usr/share/ca-certificates/mozilla";
const AUTHORITIES_LICENSE: &str = "usr/share/doc/ca-certificates/copyright";
/// The notices of glibc, and the text of the licence that they refer to.
const GLIBC_NOTICES: [&str; 2] = [
    "usr/share/doc/libc6/copyright",
    "usr/share/common-licenses/LGPL-2.1",
];
const SECOND_NS: u64 = 1_000_000_000;

/// Writes the image. Returns its path.
pub(super) fn make(binary: &Binary, contents: &Contents, licenses: &str, packer: &Packer) -> Result<PathBuf> {
    let layout = binary.folder.join("layout");
    let layer = layer(binary, contents, licenses, packer)?;
    let created = packer.rfc3339()?;
    let config = json!({
        "architecture": binary.architecture,
        "os": "linux",
        "created": created,
        "config": settings(&contents.version),
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{}", files::sha256(&layer)?)]},
        "history": [{"created": created, "created_by": "cargo xtask release"}],
    });
    let layer = std::fs::read(files::gzip(&layer, packer.compression)?)?;
    let (layer_path, layer) = add_blob(&layout, "layer.v1.tar+gzip", layer)?;
    let (config_path, config) = add_blob(&layout, "config.v1+json", config.to_string())?;
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": format!("{MEDIA_TYPE}.manifest.v1+json"),
        "config": config,
        "layers": [layer],
    });
    let (_, mut manifest) = add_blob(&layout, "manifest.v1+json", manifest.to_string())?;
    // Tags cannot contain the plus sign of a version.
    let name = format!("flotilla:{}", contents.version.replace('+', "_"));
    manifest["platform"] = json!({"architecture": binary.architecture, "os": "linux"});
    manifest["annotations"] = json!({
        // containerd needs the full form of the short name.
        "io.containerd.image.name": format!("docker.io/library/{name}"),
        "org.opencontainers.image.ref.name": name,
    });
    let index = json!({"schemaVersion": 2, "manifests": [manifest]});
    let docker = json!([{"Config": config_path, "RepoTags": [name], "Layers": [layer_path]}]);
    files::write(&layout.join("index.json"), index.to_string())?;
    files::write(&layout.join("manifest.json"), docker.to_string())?;
    files::write(&layout.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#)?;
    let image = binary.folder.join(format!("{}.image.tar", contents.name(binary)));
    packer.tar(
        &image,
        &layout,
        &["blobs", "index.json", "manifest.json", "oci-layout"],
        0,
    )?;
    Ok(image)
}

/// Writes the files that a container needs. They are also the build context of
/// `deploy/Dockerfile.binary`.
pub(super) fn write_root(binary: &Binary, root: &Path) -> Result<()> {
    files::copy_program(&binary.path, &root.join("usr/bin/flotilla"))?;
    for (library, path) in &binary.libraries {
        files::copy_program(library, &root.join(path))?;
    }
    write_glibc_notices(binary, root).context("the image needs the notices of Debian's glibc")?;
    write_authorities(root).context("the image needs certificate authorities: install ca-certificates")?;
    Ok(std::fs::create_dir_all(root.join("var/lib/flotilla"))?)
}

/// Writes the licence of the libraries in the image, and names their source package.
fn write_glibc_notices(binary: &Binary, root: &Path) -> Result<()> {
    for path in GLIBC_NOTICES {
        files::copy(&Path::new("/").join(path), &root.join(path))?;
    }
    let package = if binary.emulator().is_empty() {
        format!("libc6:{}", binary.architecture)
    } else {
        format!("libc6-{}-cross", binary.architecture)
    };
    let format =
        "--showformat=${Package} ${Version}, from the source package ${source:Package} ${source:Version}";
    let origin = step::output("dpkg-query", &["--show", format, &package])?;
    files::write(&root.join("usr/share/doc/libc6/ORIGIN"), origin + "\n")
}

/// Writes the bundle with which a node verifies the targets of integrations.
fn write_authorities(root: &Path) -> Result<()> {
    let mut certificates = Vec::new();
    for entry in std::fs::read_dir(AUTHORITIES)? {
        certificates.push(std::fs::read_to_string(entry?.path())?);
    }
    certificates.sort();
    files::write(
        &root.join("etc/ssl/certs/ca-certificates.crt"),
        certificates.concat(),
    )?;
    files::copy(
        &Path::new("/").join(AUTHORITIES_LICENSE),
        &root.join(AUTHORITIES_LICENSE),
    )
}

/// Packs the only layer. Everything belongs to root, except for the data directory.
fn layer(binary: &Binary, contents: &Contents, licenses: &str, packer: &Packer) -> Result<PathBuf> {
    let root = binary.folder.join("layer");
    write_root(binary, &root)?;
    let docs = root.join("usr/share/doc/flotilla");
    files::copy(&contents.source.join("LICENSE"), &docs.join("LICENSE"))?;
    files::write(&docs.join("THIRD-PARTY-NOTICES"), licenses)?;
    let tar = root.with_added_extension("tar");
    packer.tar(&tar, &root, &["--exclude=./var/lib/flotilla", "."], 0)?;
    packer.tar(&tar, &root, &["./var/lib/flotilla"], USER)?;
    Ok(tar)
}

/// The settings of `deploy/Dockerfile.binary`. A test compares the two images.
fn settings(version: &str) -> Value {
    json!({
        "User": format!("{USER}:{USER}"),
        "Env": ["PATH=/usr/bin", "FLOTILLA__NODE__DATA_DIR=/var/lib/flotilla"],
        "Entrypoint": ["/usr/bin/flotilla"],
        "Cmd": ["start"],
        "Volumes": {"/var/lib/flotilla": {}},
        "ExposedPorts": {"1883/tcp": {}, "7883/tcp": {}, "8083/tcp": {}, "8883/tcp": {}, "9100/tcp": {}},
        "StopSignal": "SIGTERM",
        "Healthcheck": {
            "Test": ["CMD", "/usr/bin/flotilla", "health"],
            "Interval": 10 * SECOND_NS,
            "Timeout": 5 * SECOND_NS,
            "StartPeriod": 60 * SECOND_NS,
        },
        "Labels": {
            "org.opencontainers.image.title": "Flotilla",
            "org.opencontainers.image.description": "A clustered MQTT broker",
            "org.opencontainers.image.licenses": "Apache-2.0",
            "org.opencontainers.image.version": version,
        },
    })
}

/// Stores bytes under their digest. Returns their path in the layout, and their OCI descriptor.
fn add_blob(layout: &Path, kind: &str, bytes: impl AsRef<[u8]>) -> Result<(String, Value)> {
    let new = layout.join("blobs/sha256/new");
    files::write(&new, &bytes)?;
    let digest = files::sha256(&new)?;
    let path = format!("blobs/sha256/{digest}");
    std::fs::rename(new, layout.join(&path))?;
    let descriptor = json!({
        "mediaType": format!("{MEDIA_TYPE}.{kind}"),
        "digest": format!("sha256:{digest}"),
        "size": bytes.as_ref().len(),
    });
    Ok((path, descriptor))
}
