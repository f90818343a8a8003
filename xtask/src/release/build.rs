//! Compiles the binaries of a release, for this machine and for aarch64.
//!
//! They are linked dynamically, because a static glibc crashes when it loads a module that
//! `/etc/nsswitch.conf` names. Zig compiles their C code and links them for an old glibc, so that
//! they run on systems that are older than this machine.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::binary::{self, Glibc};
use super::{files, profile};
use crate::step::{self, cargo};
use crate::tools;

const CROSS_TARGET: &str = "aarch64-unknown-linux-gnu";
/// Environment variable with a program for `CROSS_TARGET`, which tests run instead of a new build.
const CROSS_PROGRAM: &str = "FLOTILLA_TEST_CROSS_PROGRAM";
/// The tools that package and try a binary for `CROSS_TARGET`.
const CROSS_TOOLS: [&str; 3] = ["aarch64-linux-gnu-strip", "aarch64-libc", "qemu-aarch64"];
/// The oldest glibc that a release supports: that of RHEL 8.
const GLIBC_MIN: Glibc = Glibc(2, 28);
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
    let mut commands = Vec::new();
    if !has_cross_target() {
        commands.push(format!("rustup target add {CROSS_TARGET}"));
    }
    if CROSS_TOOLS.iter().any(|tool| tools::find(tool).is_none()) {
        commands.push(format!("cargo xtask tools {}", CROSS_TOOLS.join(" ")));
    }
    (!commands.is_empty()).then(|| commands.join(" && "))
}

fn has_cross_target() -> bool {
    let libraries = step::output("rustc", &["--print", "target-libdir", "--target", CROSS_TARGET]);
    libraries.is_ok_and(|path| Path::new(&path).exists())
}

/// Returns a script that runs a program for aarch64 in an emulator: the one in `CROSS_PROGRAM`, or
/// else the working tree, built with these options of Cargo.
pub(crate) fn emulated_program(options: &[String]) -> Result<PathBuf> {
    let folder = step::target_dir().join(CROSS_TARGET).join("debug");
    if let Some(given) = std::env::var_os(CROSS_PROGRAM) {
        std::fs::create_dir_all(&folder)?;
        std::fs::copy(&given, folder.join("given"))
            .with_context(|| format!("{CROSS_PROGRAM}={}", given.display()))?;
        return emulating_script(&folder, "given");
    }
    if !has_cross_target() {
        step::run(
            "rustup",
            Command::new("rustup").args(["target", "add", CROSS_TARGET]),
        )?;
    }
    step::run(CROSS_TARGET, zigbuild(CROSS_TARGET)?.args(options))?;
    emulating_script(&folder, "flotilla")
}

fn emulating_script(folder: &Path, program: &str) -> Result<PathBuf> {
    let emulator = binary::emulator("aarch64").join(" ");
    let script = folder.join("emulated.sh");
    files::write(
        &script,
        format!("#!/bin/sh\nexec {emulator} \"${{0%/*}}/{program}\" \"$@\"\n"),
    )?;
    step::output_of(Command::new("chmod").arg("+x").arg(&script))?;
    Ok(script)
}

/// The command that builds the program for a target and `GLIBC_MIN`.
fn zigbuild(target: &str) -> Result<Command> {
    let tool = tools::installed("cargo-zigbuild")?;
    let mut command = cargo();
    // Cargo finds its subcommand there, and that finds Zig.
    let folders = std::env::var_os("PATH").unwrap_or_default();
    let first = tool.parent().map(Path::to_owned);
    let path = std::env::join_paths(first.into_iter().chain(std::env::split_paths(&folders)))?;
    command
        .env("PATH", path)
        .args(["zigbuild", "--package", "flotilla"])
        .args(["--target", &format!("{target}.{GLIBC_MIN}")]);
    Ok(command)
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
        // The names of symbols depend on the settings that cargo-zigbuild gives Cargo, so both
        // builds use it. Zig cannot link the profiler, so the first one has the system's linker.
        let flags = ["-Cprofile-generate", "-Clinker=cc"];
        let instrumented = self.compile(zigbuild(&host)?, &host, "instrumented", &flags)?;
        let profile = profile::record(&instrumented, &merge_tool)?;
        let flag = format!("-Cprofile-use={}", profile.display());
        let built = self.for_publication(&host, &[&flag])?;
        profile::check_match(&profile, &built, &merge_tool)?;
        Ok(built)
    }

    /// Builds without a profile: the binary cannot run here, and the host's symbols differ.
    fn for_aarch64(&self) -> Result<PathBuf> {
        self.for_publication(CROSS_TARGET, &[])
    }

    /// Builds a binary that runs on `GLIBC_MIN`.
    fn for_publication(&self, target: &str, pgo_flags: &[&str]) -> Result<PathBuf> {
        let built = self.compile(zigbuild(target)?, target, "published", pgo_flags)?;
        let needed = Glibc::needed_by(&built)?;
        ensure!(
            needed <= GLIBC_MIN,
            "{} needs glibc {needed}, but a release has to run on {GLIBC_MIN}",
            built.display()
        );
        Ok(built)
    }

    /// Compiles into a folder below `target`. The explicit target keeps the flags away from build
    /// scripts and macros. Local paths are removed from the binary.
    fn compile(&self, mut cargo: Command, target: &str, folder: &str, pgo_flags: &[&str]) -> Result<PathBuf> {
        let folder = step::target_dir().join(folder);
        let home = std::env::var_os("CARGO_HOME")
            .map(PathBuf::from)
            .or_else(|| Some(std::env::home_dir()?.join(".cargo")))
            .context("Cargo's home folder is unknown: set CARGO_HOME")?;
        let mut flags = vec![
            format!("--remap-path-prefix={}=flotilla", self.source.display()),
            format!("--remap-path-prefix={}=target", folder.display()),
            format!("--remap-path-prefix={}=cargo", home.display()),
        ];
        flags.extend(pgo_flags.iter().copied().map(str::to_owned));
        cargo
            .args([
                "--release",
                "--locked",
                "--features",
                self.features,
                "--target-dir",
            ])
            .arg(&folder)
            .current_dir(self.source)
            // Unlike RUSTFLAGS, this variable allows spaces in paths.
            .env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"))
            // Asked to strip debug information, Zig would also strip the symbols.
            .env("CARGO_PROFILE_RELEASE_STRIP", "none")
            .env("FLOTILLA_COMMIT", self.commit);
        step::run(target, &mut cargo)?;
        Ok(folder.join(target).join("release/flotilla"))
    }
}
