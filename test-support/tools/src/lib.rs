//! Finds the programs that some tests need. A test whose program is missing is reported as ignored.
//!
//! The build script of a test crate calls `ignore_missing`, which sets `cfg(missing = "NAME")`.
//! Each test names what it needs: `#[cfg_attr(missing = "helm", ignore = "needs helm")]`.

pub mod cargo;
pub mod catalog;
pub mod http;
pub mod ldd;

use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::SystemTime;

use catalog::{Source, TOOLS};

/// A file below `target/tools` that lists what was found. Build scripts run again when it changes.
const FOUND: &str = "found";

/// The path of a program that a test needs. A path below `target/tools` wins over the `PATH`.
///
/// # Panics
/// The program is missing although the test was not ignored: it was removed after the build.
pub fn tool(name: &str) -> PathBuf {
    let test = std::env::current_exe().unwrap_or_default();
    let found = find(name, &tools_folder(&test).unwrap_or_default());
    found.unwrap_or_else(|| panic!("{name} is missing: `cargo xtask tools {name}` installs it"))
}

/// Called by a build script: sets `cfg(missing = "NAME")` for each of these tools that is missing.
///
/// # Panics
/// A name is unknown, or the build's output folder cannot be written.
pub fn ignore_missing(names: &[&str]) {
    let out = PathBuf::from(std::env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    let tools = tools_folder(&out).expect("OUT_DIR lies in the target folder");
    let quoted: Vec<String> = names.iter().map(|name| format!("{name:?}")).collect();
    println!(
        "cargo::rustc-check-cfg=cfg(missing, values({}))",
        quoted.join(", ")
    );
    for name in names {
        if find(name, &tools).is_none() {
            println!("cargo::rustc-cfg=missing={name:?}");
        }
    }
    let found = tools.join(FOUND);
    create_once(&found).expect("target/tools can be written");
    println!("cargo::rerun-if-changed={}", found.display());
    println!("cargo::rerun-if-env-changed=PATH");
}

/// The folder `target/tools` of a test's executable or a build script's `OUT_DIR`.
fn tools_folder(built: &Path) -> Option<PathBuf> {
    Some(cargo::profile_folder(built)?.with_file_name("tools"))
}

/// Lists the tools that are installed now. After a change, the next build decides anew which tests
/// are ignored.
///
/// # Errors
/// The list cannot be written.
pub fn record_found(tools: &Path) -> std::io::Result<()> {
    let names = TOOLS.iter().map(|tool| tool.name);
    let names: Vec<&str> = names.filter(|name| find(name, tools).is_some()).collect();
    let path = tools.join(FOUND);
    let text = names.join("\n") + "\n";
    if std::fs::read_to_string(&path).is_ok_and(|old| old == text) {
        return Ok(());
    }
    std::fs::create_dir_all(tools)?;
    std::fs::write(path, text)
}

/// A command that runs a program with its own network, mounts and process ids. `None` if that is
/// not permitted.
pub fn isolated() -> Option<Command> {
    let unshare = |more: &[&str]| {
        let mut command = Command::new("unshare");
        command.args([
            "--net",
            "--mount",
            "--pid",
            "--fork",
            "--kill-child",
            "--mount-proc",
        ]);
        command.args(more);
        command
    };
    let variants: [&[&str]; 2] = [&[], &["--map-root-user"]];
    let works = |more: &&[&str]| {
        let tried = unshare(more).args(["ip", "link", "set", "lo", "up"]).output();
        tried.is_ok_and(|output| output.status.success())
    };
    variants.into_iter().find(works).map(unshare)
}

/// The path of a tool, if it is installed. For a right, it is only the name.
pub fn find(name: &str, tools: &Path) -> Option<PathBuf> {
    let tool = catalog::known(name);
    let installed = tools.join(name).join(tool.file);
    match tool.source {
        Source::Machine => machine_has(name).then(|| name.into()),
        Source::Debian(_) if name == "postgresql" => postgresql_programs(),
        Source::Debian(_) => in_path(tool.file),
        _ if installed.exists() => Some(installed),
        Source::Python(_) | Source::Npm(_) | Source::Conda(_) => {
            in_path(name).filter(|program| name != "helm" || is_helm_4(program))
        }
        Source::MicroPython(_) | Source::Maven(_) | Source::Go(_) | Source::GoProgram(_) => None,
    }
}

fn machine_has(name: &str) -> bool {
    match name {
        "container-runtime" => {
            let tools = ["containerd", "cni-plugins", "ip", "iptables", "openssl"];
            tools
                .iter()
                .all(|tool| in_path(catalog::known(tool).file).is_some())
                && may_mount()
        }
        "docker-engine" => in_path("dockerd").is_some() && may_mount(),
        "ipv6" => TcpListener::bind("[::1]:0").is_ok(),
        "mount" => may_mount(),
        "namespaces" => isolated().is_some(),
        _ => panic!("there is no check for {name}"),
    }
}

/// Finds a program in the `PATH`. An absolute path is used as it is.
fn in_path(file: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let mut candidates = std::env::split_paths(&path).map(|folder| folder.join(file));
    candidates.find(|path| path.exists())
}

/// The folder with the programs of Debian's PostgreSQL server, which are not in the `PATH`.
fn postgresql_programs() -> Option<PathBuf> {
    let versions = std::fs::read_dir("/usr/lib/postgresql").ok()?.flatten();
    let mut folders = versions.map(|version| version.path().join("bin"));
    folders.find(|bin| bin.join("initdb").exists())
}

/// Whether this is the version of Helm whose output the tests of the chart expect.
fn is_helm_4(helm: &Path) -> bool {
    let version = Command::new(helm).args(["version", "--short"]).output();
    version.is_ok_and(|version| version.stdout.starts_with(b"v4."))
}

/// Tries a mount in a namespace of its own, which ends with the command.
fn may_mount() -> bool {
    let tried = Command::new("unshare")
        .args(["--mount", "mount", "--bind", "/etc/hosts", "/etc/hosts"])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    tried.is_ok_and(|status| status.success())
}

/// Creates an empty file with an old date: cargo would take a new one for a change.
fn create_once(path: &Path) -> std::io::Result<()> {
    if path.exists() {
        return Ok(());
    }
    std::fs::create_dir_all(path.parent().unwrap_or(path))?;
    File::create(path)?.set_modified(SystemTime::UNIX_EPOCH)
}
