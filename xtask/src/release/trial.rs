//! Tries the program in each file of a release before the file is published. Tests use another
//! build, so they would miss a fault of linking, link-time optimization or packaging.

use std::ffi::OsString;
use std::fs::File;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::binary::Binary;
use super::files;
use crate::step;

const READY_TIMEOUT: Duration = Duration::from_secs(60);
const CONFIG: &str = "[[listeners]]\nbind = \"127.0.0.1:0\"\n[admin]\nbind = \"127.0.0.1:0\"\n";
/// A module for `/etc/nsswitch.conf` that resolves every name to 127.0.0.1. Like the modules of
/// systemd, it has a thread-local variable.
const NAME_MODULE: &str = "#include <netinet/in.h>
#include <nss.h>
static __thread struct gaih_addrtuple answer;
enum nss_status _nss_trial_gethostbyname4_r(const char *name, struct gaih_addrtuple **found,
        char *buffer, size_t size, int *error, int *host_error, int32_t *ttl) {
    answer.name = (char *)name;
    answer.family = AF_INET;
    answer.addr[0] = htonl(INADDR_LOOPBACK);
    *found = &answer;
    return NSS_STATUS_SUCCESS;
}
";

/// The words that start the program: an emulator, if it needs one, and its path.
struct Program(Vec<OsString>);

impl Program {
    fn command(&self) -> Command {
        let mut command = Command::new(&self.0[0]);
        command.args(&self.0[1..]).env_clear();
        command.env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command
    }
}

/// Unpacks an archive, a package or an image, and starts its program in a temporary folder. The
/// node has to store a message and return it.
pub(super) fn run(file: &Path, binary: &Binary) -> Result<()> {
    let folder = tempfile::tempdir_in(&binary.folder)?;
    let folder = folder.path();
    let emulator = binary.emulator();
    let is_native = emulator.is_empty();
    let mut words: Vec<OsString> = emulator.into_iter().map(OsString::from).collect();
    words.push(unpack(file, &folder.join("unpacked"))?.into());
    let program = Program(words);

    files::write(&folder.join("flotilla.toml"), CONFIG)?;
    let log = folder.join("log");
    let output = File::create(&log)?;
    let mut node = program
        .command()
        .args(["start", "--config", "flotilla.toml"])
        .current_dir(folder)
        .stdout(output.try_clone()?)
        .stderr(output)
        .spawn()?;
    let tried = admin_port(&log).and_then(|port| {
        store_and_read(&program, port)?;
        if is_native {
            resolve_by_module(&program, port, folder)?;
        }
        Ok(())
    });
    node.kill()?;
    node.wait()?;
    let log = std::fs::read_to_string(log)?;
    tried.with_context(|| format!("the node's log:\n{log}"))
}

/// Unpacks a file of the release into a new folder. Returns the path of the program.
fn unpack(file: &Path, folder: &Path) -> Result<PathBuf> {
    std::fs::create_dir(folder)?;
    let untar =
        |archive: &Path| step::output_of(Command::new("tar").arg("-xf").arg(archive).arg("-C").arg(folder));
    if file.extension().is_some_and(|ending| ending == "deb") {
        step::output_of(Command::new("dpkg-deb").arg("--extract").arg(file).arg(folder))?;
    } else {
        untar(file)?;
    }
    if let Ok(manifest) = std::fs::read(folder.join("manifest.json")) {
        let manifest: serde_json::Value = serde_json::from_slice(&manifest)?;
        let layer = manifest[0]["Layers"][0]
            .as_str()
            .context("the image has no layer")?;
        untar(&folder.join(layer))?;
    }
    let is_program = |path: &PathBuf| {
        path.ends_with("flotilla")
            && path
                .metadata()
                .is_ok_and(|file| file.permissions().mode() & 1 != 0)
    };
    let found = files::list(folder)?.into_iter().find(is_program);
    found.context("it contains no program that everybody may run")
}

/// Waits until the node has printed its admin address and is ready.
fn admin_port(log: &Path) -> Result<u16> {
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        let printed = std::fs::read_to_string(log)?;
        let line = printed.lines().find(|line| line.starts_with("listening admin "));
        let port = line.and_then(|line| line.rsplit(':').next()?.parse().ok());
        let is_ready = |port: &u16| test_tools::http::get(format!("127.0.0.1:{port}"), "/readyz").is_ok();
        if let Some(port) = port.filter(is_ready) {
            return Ok(port);
        }
        ensure!(
            Instant::now() < deadline,
            "the node is not ready after {READY_TIMEOUT:?}"
        );
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn store_and_read(program: &Program, port: u16) -> Result<()> {
    let ctl = |line: &str| {
        let mut command = program.command();
        command.args(["ctl", "--admin", &format!("localhost:{port}")]);
        step::output_of(command.args(line.split(' ')))
    };
    ctl("publish trial trial-payload --retain --qos 1")?;
    let shown = ctl("retained show trial")?;
    ensure!(
        shown.contains("trial-payload"),
        "the retained message is missing: {shown}"
    );
    Ok(())
}

/// Reaches the node by a name that only a module of `/etc/nsswitch.conf` knows. That file is
/// replaced in a mount namespace of its own.
fn resolve_by_module(program: &Program, port: u16, folder: &Path) -> Result<()> {
    files::write(&folder.join("nsswitch.conf"), "hosts: trial\n")?;
    let in_namespace = || {
        let script = r#"mount --bind nsswitch.conf /etc/nsswitch.conf && LD_LIBRARY_PATH="$PWD" exec "$@""#;
        let mut command = Command::new("unshare");
        command.args(["--mount", "--map-root-user", "sh", "-c", script, "sh"]);
        command.current_dir(folder);
        command
    };
    if let Err(error) = step::output_of(in_namespace().arg("true")) {
        println!("release: the trial of name modules is skipped, since it needs user namespaces: {error:#}");
        return Ok(());
    }
    files::write(&folder.join("module.c"), NAME_MODULE)?;
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-o", "libnss_trial.so.2", "module.c"]);
    step::output_of(compiler.current_dir(folder))?;
    let mut health = in_namespace();
    health.args(&program.0);
    health.args(["health", "--admin", &format!("node.test:{port}")]);
    step::output_of(&mut health).context("a name was not resolved by a module of /etc/nsswitch.conf")?;
    Ok(())
}
