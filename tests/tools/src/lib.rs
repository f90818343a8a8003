//! Finds the programs that some tests need. A test whose program is missing is reported as ignored.
//!
//! The build script of a test crate calls `ignore_missing`, which sets `cfg(missing = "NAME")`.
//! Each test names what it needs: `#[cfg_attr(missing = "helm", ignore = "needs helm")]`.

pub mod http;

use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::SystemTime;

/// The right to mount file systems, which takes root.
const MOUNT: &str = "mount";
/// A Docker engine that can run containers: the program, and the right to mount their file systems.
const DOCKER_ENGINE: &str = "docker-engine";
/// The right to run a program with its own network, mounts and process ids.
const NAMESPACES: &str = "namespaces";
/// A loopback interface with IPv6.
const IPV6: &str = "ipv6";
/// The folder with the programs of Debian's PostgreSQL server, which are not in the `PATH`.
const POSTGRESQL: &str = "postgresql";

/// Programs of the system, by their names in the `PATH`.
const SYSTEM: [&str; 17] = [
    "chromium",
    "docker-compose",
    "dockerd",
    "dpkg",
    "haproxy",
    "ip",
    "kcat",
    "mosquitto",
    "mosquitto_pub",
    "nginx",
    "node",
    "openssl",
    "pgbouncer",
    "prometheus",
    "promtool",
    "strace",
    "systemd-analyze",
];

/// Programs and libraries that `cargo xtask tools` installs, and their paths below `target/tools`.
/// An absolute path is used as it is.
const INSTALLED: [(&str, &str); 13] = [
    ("actionlint", "actionlint/bin/actionlint"),
    ("checkov", "checks/bin/checkov"),
    ("hadolint", "checks/bin/hadolint"),
    ("helm", "helm/bin/helm"),
    ("kubernetes-validate", "checks/bin/kubernetes-validate"),
    ("mbedtls", "/usr/include/mbedtls/ssl.h"),
    ("mqttjs", "node/node_modules/mqtt"),
    ("nginx-stream", "/usr/lib/nginx/modules/ngx_stream_module.so"),
    ("node-red", "node/node_modules/node-red/red.js"),
    ("openapi-spec-validator", "checks/bin/openapi-spec-validator"),
    ("paho", "venv/bin/python"),
    ("paho-1.6", "paho-1.6"),
    ("readme-generator", "readme/node_modules/.bin/readme-generator"),
];

/// A file below `target/tools` that lists what was found. Build scripts run again when it changes.
const FOUND: &str = "found";

/// The path of a program that a test needs. A path below `target/tools` wins over the `PATH`.
///
/// # Panics
/// The program is missing although the test was not ignored: it was removed after the build.
pub fn tool(name: &str) -> PathBuf {
    let test = std::env::current_exe().unwrap_or_default();
    let mut folders = test.ancestors().map(|folder| folder.join("tools"));
    let tools = folders.find(|tools| tools.join(FOUND).exists());
    let found = find(name, &tools.unwrap_or_default());
    found.unwrap_or_else(|| panic!("{name} is missing: `cargo xtask tools` installs it"))
}

/// Called by a build script: sets `cfg(missing = "NAME")` for each of these tools that is missing.
///
/// # Panics
/// A name is unknown, or the build's output folder cannot be written.
pub fn ignore_missing(names: &[&str]) {
    let out = PathBuf::from(std::env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    // OUT_DIR is `target/PROFILE/build/PACKAGE/out`.
    let target = out.ancestors().nth(4).expect("OUT_DIR lies in the target folder");
    let tools = target.join("tools");
    let quoted: Vec<String> = names.iter().map(|name| format!("{name:?}")).collect();
    println!(
        "cargo::rustc-check-cfg=cfg(missing, values({}))",
        quoted.join(", ")
    );
    for name in names {
        assert!(all().any(|known| known == *name), "{name} is not a known tool");
        if find(name, &tools).is_none() {
            println!("cargo::rustc-cfg=missing={name:?}");
        }
    }
    let found = tools.join(FOUND);
    create_once(&found).expect("target/tools can be written");
    println!("cargo::rerun-if-changed={}", found.display());
    println!("cargo::rerun-if-env-changed=PATH");
}

/// Lists the tools that are installed now. After a change, the next build decides anew which tests
/// are ignored.
///
/// # Errors
/// The list cannot be written.
pub fn record_found(tools: &Path) -> std::io::Result<()> {
    let names: Vec<&str> = all().filter(|name| find(name, tools).is_some()).collect();
    let (path, text) = (tools.join(FOUND), names.join("\n") + "\n");
    if std::fs::read_to_string(&path).is_ok_and(|old| old == text) {
        return Ok(());
    }
    std::fs::create_dir_all(tools)?;
    std::fs::write(path, text)
}

/// The tools and rights that are missing now. Tests that need one of them are ignored.
pub fn missing(tools: &Path) -> Vec<&'static str> {
    all().filter(|name| find(name, tools).is_none()).collect()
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

fn all() -> impl Iterator<Item = &'static str> {
    let installed = INSTALLED.iter().map(|(name, _)| *name);
    installed
        .chain(SYSTEM)
        .chain([MOUNT, DOCKER_ENGINE, NAMESPACES, IPV6, POSTGRESQL])
}

fn find(name: &str, tools: &Path) -> Option<PathBuf> {
    match name {
        MOUNT => return may_mount().then(|| name.into()),
        DOCKER_ENGINE => return find("dockerd", tools).filter(|_| may_mount()),
        NAMESPACES => return isolated().map(|_| name.into()),
        IPV6 => return TcpListener::bind("[::1]:0").ok().map(|_| name.into()),
        POSTGRESQL => {
            let versions = std::fs::read_dir("/usr/lib/postgresql").ok()?.flatten();
            return versions
                .map(|version| version.path().join("bin"))
                .find(|bin| bin.join("initdb").exists());
        }
        _ => {}
    }
    let installed = INSTALLED.iter().find(|(known, _)| *known == name);
    let installed = installed.map(|(_, path)| tools.join(path));
    let path = std::env::var_os("PATH").unwrap_or_default();
    installed
        .into_iter()
        .chain(std::env::split_paths(&path).map(|folder| folder.join(name)))
        .find(|path| path.exists())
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
