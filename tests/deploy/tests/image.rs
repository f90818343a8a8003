//! The container image of a release, run by a separate Docker engine: without root, with a
//! read-only file system, and without a network.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use harness::wait_for;
use serde_json::Value;

use crate::packages::Release;
use crate::support::{ToolOutput, run_with};

const LIMIT: Duration = Duration::from_secs(60);
const IMAGE: &str = concat!("flotilla:", env!("CARGO_PKG_VERSION"));

/// Runs the image as restricted as in production.
const RUN: [&str; 16] = [
    "run",
    "--detach",
    "--health-interval",
    "1s",
    "--name",
    "node",
    "--network",
    "none",
    "--read-only",
    "--cap-drop",
    "ALL",
    "--security-opt",
    "no-new-privileges",
    "--volume",
    "data:/var/lib/flotilla",
    IMAGE,
];

/// A Docker engine with its files in a temporary folder. It has no network and changes none. It
/// ends with this value.
struct Engine {
    process: Child,
    folder: tempfile::TempDir,
}

impl Engine {
    /// Starts an engine and waits until it answers.
    async fn start() -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let path = |name: &str| folder.path().join(name);
        let log = std::fs::File::create(path("log"))?;
        let process = Command::new("dockerd")
            .arg("--data-root")
            .arg(path("data"))
            .arg("--exec-root")
            .arg(path("exec"))
            .arg("--pidfile")
            .arg(path("pid"))
            .arg("--host")
            .arg(format!("unix://{}", path("socket").display()))
            .args([
                "--bridge=none",
                "--iptables=false",
                "--ip6tables=false",
                "--storage-driver=vfs",
            ])
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .context("dockerd does not start")?;
        let mut engine = Self { process, folder };
        let mut has_ended = false;
        let answers_or_has_ended = async || {
            has_ended = engine.process.try_wait().is_ok_and(|status| status.is_some());
            has_ended || engine.docker(["version"]).is_ok_and(|said| said.success)
        };
        wait_for(answers_or_has_ended, LIMIT)
            .await
            .context("the engine does not answer")?;
        if has_ended {
            let log = std::fs::read_to_string(engine.folder.path().join("log"))?;
            bail!("dockerd ended before it answered:\n{log}");
        }
        Ok(engine)
    }

    fn docker<'a>(&self, arguments: impl IntoIterator<Item = &'a str>) -> Result<ToolOutput> {
        let socket = format!("unix://{}", self.folder.path().join("socket").display());
        run_with(Path::new("docker"), arguments, &[("DOCKER_HOST", &socket)])
    }

    /// Runs a docker command that must succeed. Returns its output.
    fn answer<'a>(&self, arguments: impl IntoIterator<Item = &'a str>) -> Result<String> {
        let said = self.docker(arguments)?;
        ensure!(said.success, "{}{}", said.out, said.err);
        Ok(said.out)
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        let _ = self.docker(["rm", "--force", "--volumes", "node"]);
        let _ = Command::new("kill").arg(self.process.id().to_string()).status();
        let _ = self.process.wait();
    }
}

/// Follows the OCI descriptors, which Docker may not read, and checks their sizes and digests.
fn check_oci_layout(release: &Release) -> Result<()> {
    let blob = |descriptor: &Value| {
        let digest = descriptor["digest"].as_str().context("a digest")?;
        let path = format!("blobs/{}", digest.replace(':', "/"));
        let found = release.shell(&format!("echo $(wc -c < {path}) sha256:$(sha256sum < {path})"))?;
        ensure!(
            found.starts_with(&format!("{} {digest}", descriptor["size"])),
            "{descriptor}: {found}"
        );
        Ok(path)
    };
    let index: Value = release.shell("tar -xf *.image.tar; cat index.json")?.parse()?;
    let manifest: Value = release
        .shell(&format!("cat {}", blob(&index["manifests"][0])?))?
        .parse()?;
    blob(&manifest["config"])?;
    let layer = blob(&manifest["layers"][0])?;
    let authorities = release.shell(&format!("tar -xzOf {layer} ./etc/ssl/certs/ca-certificates.crt"))?;
    ensure!(
        authorities.contains("BEGIN CERTIFICATE"),
        "the image trusts no authority"
    );
    let notices =
        "./usr/share/doc/libc6/ORIGIN ./usr/share/doc/libc6/copyright ./usr/share/common-licenses/LGPL-2.1";
    let notices = release.shell(&format!("tar -xzOf {layer} {notices}"))?;
    ensure!(
        notices.contains("source package glibc") && notices.contains("GNU LESSER GENERAL PUBLIC LICENSE"),
        "the image lacks the notices of glibc"
    );
    Ok(())
}

/// Builds `deploy/Dockerfile.binary`, and checks that the loaded image has the same settings.
fn compare_with_dockerfile(engine: &Engine, release: &Release) -> Result<()> {
    let context = release.file("image")?;
    engine.answer([
        "build",
        "--file=deploy/Dockerfile.binary",
        "--tag=built",
        &context,
    ])?;
    let images: Value = engine.answer(["image", "inspect", IMAGE, "built"])?.parse()?;
    for key in [
        "User",
        "Env",
        "Entrypoint",
        "Cmd",
        "Volumes",
        "ExposedPorts",
        "StopSignal",
        "Healthcheck",
    ] {
        let (loaded, built) = (&images[0]["Config"][key], &images[1]["Config"][key]);
        ensure!(loaded == built, "{key}: {loaded}, but the Dockerfile has {built}");
    }
    Ok(())
}

#[tokio::test]
#[cfg_attr(
    missing = "docker-engine",
    ignore = "needs a Docker engine that can run containers"
)]
async fn the_image_runs_without_root_keeps_its_data_and_stops_cleanly() -> Result<()> {
    let engine = Engine::start().await?;
    let release = Release::make("image")?;
    check_oci_layout(&release)?;
    engine.answer(["load", "--input", &release.file(".image.tar")?])?;
    compare_with_dockerfile(&engine, &release)?;
    let version = engine.docker(["run", "--rm", "--network", "none", IMAGE, "--version"])?;
    ensure!(version.out.starts_with("flotilla "), "{version:?}");
    engine.answer(RUN)?;
    // The image has no shell, only the binary.
    let inside = |arguments: &[&str]| {
        engine.docker(
            ["exec", "node", "/usr/bin/flotilla"]
                .into_iter()
                .chain(arguments.iter().copied()),
        )
    };
    let is_ready = async || inside(&["health"]).is_ok_and(|said| said.success);
    wait_for(is_ready, LIMIT).await.context("the node is not ready")?;
    let healthy = async || {
        let state = engine.docker(["inspect", "--format", "{{.State.Health.Status}}", "node"]);
        state.is_ok_and(|said| said.out.trim() == "healthy")
    };
    wait_for(healthy, LIMIT)
        .await
        .context("the container is not healthy")?;
    let user = engine.answer(["top", "node", "-eo", "pid,uid,gid"])?;
    ensure!(user.split_whitespace().skip(4).eq(["65532", "65532"]), "{user}");

    let said = inside(&[
        "ctl",
        "publish",
        "kept",
        "in the volume",
        "--retain",
        "--qos",
        "1",
    ])?;
    ensure!(said.success, "{}{}", said.out, said.err);
    engine.answer(["stop", "--time", "30", "node"])?;
    let code = engine.answer(["inspect", "--format", "{{.State.ExitCode}}", "node"])?;
    ensure!(
        code.trim() == "0",
        "exit code {code}: {}",
        engine.docker(["logs", "node"])?.err
    );
    engine.answer(["start", "node"])?;
    wait_for(is_ready, LIMIT)
        .await
        .context("the node is not ready again")?;
    let said = inside(&["ctl", "retained", "show", "kept"])?;
    ensure!(said.out.contains("in the volume"), "{}{}", said.out, said.err);
    Ok(())
}
