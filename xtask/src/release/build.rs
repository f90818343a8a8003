//! Compiles the static binaries of a release, for this machine and for aarch64.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::{binary, profile};
use crate::step::{self, cargo};

const CROSS_TARGET: &str = "aarch64-unknown-linux-gnu";
const CROSS_COMPILER: &str = "aarch64-linux-gnu-gcc";
const CROSS_CXX: &str = "aarch64-linux-gnu-g++";
/// The compiler keeps unused code in an instrumented binary. Some of it names versioned symbols
/// that a static glibc lacks, so the linker has to drop it.
const INSTRUMENTATION: &[&str] = &["-Cprofile-generate", "-Clink-arg=-Wl,--gc-sections"];
/// The features of published builds.
pub(super) const FEATURES: &str = "flotilla/kafka-static";

/// Builds the last commit. Returns its source folder and the binaries, the host's first.
pub(super) fn last_commit() -> Result<(PathBuf, Vec<PathBuf>)> {
    ensure!(
        step::output("git", &["status", "--porcelain"])?.is_empty(),
        "a release is built from a commit: first commit or stash the changes in `git status`"
    );
    let commit = step::output("git", &["rev-parse", "HEAD"])?;
    let source = step::target_dir().join("release-source");
    if source.exists() {
        std::fs::remove_dir_all(&source)?;
    }
    std::fs::create_dir_all(&source)?;
    export(&commit, &source)?;
    let build = Build {
        source: &source,
        commit: &commit,
        features: FEATURES,
    };
    let mut binaries = vec![build.for_host()?];
    if step::host()? != CROSS_TARGET && missing_cross_tools().is_none() {
        binaries.push(build.for_aarch64()?);
    }
    Ok((source, binaries))
}

/// The commands that install the missing parts of the aarch64 toolchain, if any.
pub(super) fn missing_cross_tools() -> Option<String> {
    if cfg!(target_arch = "aarch64") {
        return None;
    }
    let prints_path = |program, arguments: &[&str]| {
        step::output(program, arguments).is_ok_and(|path| Path::new(&path).exists())
    };
    let mut commands = Vec::new();
    if !prints_path("rustc", &["--print", "target-libdir", "--target", CROSS_TARGET]) {
        commands.push(format!("rustup target add {CROSS_TARGET}"));
    }
    if !prints_path(CROSS_CXX, &["-print-file-name=libc.a"]) {
        commands.push("sudo apt install g++-aarch64-linux-gnu libc6-dev-arm64-cross".to_owned());
    }
    (!commands.is_empty()).then(|| commands.join(" && "))
}

/// Exports a commit, so that uncommitted files have no effect.
pub(crate) fn export(commit: &str, source: &Path) -> Result<()> {
    let archive = source.join("source.tar");
    let mut git = Command::new("git");
    step::run(
        "export",
        git.args(["archive", "--output"]).arg(&archive).arg(commit),
    )?;
    let mut tar = Command::new("tar");
    // `--touch` gives the files the current date. If they had the date of the commit, Cargo would
    // take them for older than its last build and not compile them.
    tar.args(["--touch", "-xf"]).arg(&archive).arg("-C").arg(source);
    step::run("unpack", &mut tar)?;
    std::fs::remove_file(archive)?;
    Ok(())
}

/// The inputs that all binaries of a release share.
pub(super) struct Build<'a> {
    pub(super) source: &'a Path,
    /// The commit that `--version` shows. If it is empty, the build asks git.
    pub(super) commit: &'a str,
    pub(super) features: &'a str,
}

impl Build<'_> {
    /// Builds an instrumented binary, trains it, and builds again with its profile.
    pub(super) fn for_host(&self) -> Result<PathBuf> {
        let host = step::host()?;
        ensure!(
            host.ends_with("-linux-gnu"),
            "releases are built on Linux with glibc, not on {host}"
        );
        let merge_tool = profile::merge_tool()?;
        let instrumented = self.compile(cargo(), &host, "instrumented", INSTRUMENTATION)?;
        let profile = profile::record(&instrumented, &merge_tool)?;
        let flag = format!("-Cprofile-use={}", profile.display());
        self.compile(cargo(), &host, "static", &[&flag])
    }

    /// Builds without a profile: the binary cannot run here, and the host's symbols differ.
    fn for_aarch64(&self) -> Result<PathBuf> {
        let mut command = cargo();
        command.env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER", CROSS_COMPILER);
        // The `configure` of librdkafka knows only these variables.
        command.envs([
            ("CC", CROSS_COMPILER),
            ("CXX", CROSS_CXX),
            ("HOST_CC", "cc"),
            ("HOST_CXX", "c++"),
        ]);
        self.compile(command, CROSS_TARGET, "static", &[])
    }

    /// Links glibc statically. The explicit target keeps the flags away from build scripts and
    /// macros. Local paths are removed from the binary.
    fn compile(&self, mut cargo: Command, target: &str, folder: &str, pgo_flags: &[&str]) -> Result<PathBuf> {
        let folder = step::target_dir().join(folder);
        let home = std::env::var_os("CARGO_HOME")
            .map(PathBuf::from)
            .or_else(|| Some(std::env::home_dir()?.join(".cargo")))
            .context("Cargo's home folder is unknown: set CARGO_HOME")?;
        let mut flags = vec![
            "-Ctarget-feature=+crt-static".to_owned(),
            format!("--remap-path-prefix={}=flotilla", self.source.display()),
            format!("--remap-path-prefix={}=target", folder.display()),
            format!("--remap-path-prefix={}=cargo", home.display()),
        ];
        flags.extend(pgo_flags.iter().copied().map(str::to_owned));
        cargo
            .args(["build", "--release", "--locked", "--bin", "flotilla"])
            .args(["--features", self.features])
            .args(["--target", target, "--target-dir"])
            .arg(&folder)
            .current_dir(self.source)
            // Unlike RUSTFLAGS, this variable allows spaces in paths.
            .env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"))
            .env("FLOTILLA_COMMIT", self.commit);
        step::run(target, &mut cargo)?;
        let built = folder.join(target).join("release/flotilla");
        ensure!(
            binary::is_static(&built)?,
            "{} is not linked statically",
            built.display()
        );
        Ok(built)
    }
}
