//! The archive and the Debian package that `cargo xtask release` makes of the test build.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use harness::{built_program, program};
use serde_json::Value;
use tempfile::TempDir;

use crate::support::{names, read, run, run_with};

/// The output folder of `cargo xtask release`, which is removed with this value.
pub(crate) struct Release(TempDir);

impl Release {
    /// Packages the broker in one format. The strict umask must not affect the result.
    pub(crate) fn make(format: &str) -> Result<Self> {
        let binary = program()?;
        let out = TempDir::with_prefix("release with spaces ")?;
        let script =
            format!(r#"umask 077 && "$0" release --only {format} --compression 1 --program "$1" --out "$2""#);
        let xtask = built_program()?.with_file_name("xtask");
        let arguments = [Path::new("-c"), script.as_ref(), &xtask, &binary, out.path()];
        let environment = [
            ("SOURCE_DATE_EPOCH", "1700000000"),
            ("DEBFULLNAME", "Test Build"),
            ("DEBEMAIL", "test@example.org"),
        ];
        let said = run_with(Path::new("sh"), arguments, &environment)?;
        ensure!(said.success, "{}{}", said.out, said.err);
        Ok(Self(out))
    }

    /// Path of the file or folder whose name has this ending.
    pub(crate) fn file(&self, end: &str) -> Result<String> {
        let folder = self.0.path().display().to_string();
        let name = names(&folder, end)?
            .pop()
            .with_context(|| format!("the release has no *{end}"))?;
        Ok(format!("{folder}/{name}{end}"))
    }

    /// Runs shell commands in the folder. Returns their output.
    pub(crate) fn shell(&self, commands: &str) -> Result<String> {
        let script = format!("cd \"$0\"; {commands}");
        let said = run(
            Path::new("sh"),
            [Path::new("-exc"), script.as_ref(), self.0.path()],
        )?;
        ensure!(said.success, "{}{}", said.out, said.err);
        Ok(said.out)
    }
}

#[test]
#[cfg_attr(
    any(
        missing = "dpkg",
        missing = "ip",
        missing = "mosquitto_pub",
        missing = "mount",
        missing = "systemd-analyze"
    ),
    ignore = "needs dpkg, ip, mosquitto_pub, systemd and the right to mount"
)]
fn the_debian_package_serves_clients_and_keeps_their_data_from_install_to_purge() -> Result<()> {
    let release = Release::make("deb")?;
    let folder = release.0.path().display().to_string();
    let said = run(
        Path::new("bash"),
        ["tests/deploy/scripts/overlay.sh", &folder, "bash", "package.sh"],
    )?;
    ensure!(said.success, "{}{}", said.out, said.err);
    Ok(())
}

#[test]
fn the_archive_has_a_stripped_binary_with_its_manual_and_its_components() -> Result<()> {
    let release = Release::make("archive")?;
    for entry in release.shell("tar --utc -tvf *.tar.gz")?.lines() {
        let modes = ["-rw-r--r-- 0/0", "-rwxr-xr-x 0/0", "drwxr-xr-x 0/0"];
        let is_neutral = modes.iter().any(|mode| entry.starts_with(mode)) && entry.contains("2023-11-14");
        ensure!(is_neutral, "depends on user, umask or clock: {entry}");
    }
    release.shell(
        "sha256sum --check SHA256SUMS
         tar -xf *.tar.gz
         cd flotilla-*/
         ./flotilla man | diff --ignore-blank-lines - man/flotilla.1
         ls LICENSE docs/first-steps/install.md systemd/flotilla.service completions/flotilla.zsh
         grep '^==== tokio@.*: LICENSE' THIRD-PARTY-NOTICES",
    )?;
    let sections = release.shell("readelf --sections flotilla-*/flotilla")?;
    ensure!(
        sections.contains(".symtab"),
        "backtraces need symbols: {sections}"
    );
    ensure!(!sections.contains(".debug_info"), "{sections}");

    let bill: Value = serde_json::from_str(&read(&release.file(".cdx.json")?)?)?;
    let components = bill["components"].as_array().context("components")?;
    let find = |name: &str| components.iter().find(|component| component["name"] == name);
    let tokio = find("tokio").context("tokio is not listed")?;
    ensure!(tokio["licenses"][0]["expression"] == "MIT", "{tokio}");
    let checksum = format!("checksum = {}", tokio["hashes"][0]["content"]);
    ensure!(read("Cargo.lock")?.contains(&checksum), "{tokio}");
    ensure!(find("rumqttc").is_none(), "a crate of the tests is listed");
    Ok(())
}
