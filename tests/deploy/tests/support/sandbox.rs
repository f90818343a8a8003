//! Runs a test again with its own network, mounts and process ids. Everything that it starts ends
//! with it, and no route leads out.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

/// The variable that gives the inner run its folder.
const FOLDER: &str = "FLOTILLA_SANDBOX";
/// Time limit of a test, below that of `cargo xtask`.
const TEST_SECONDS: &str = "870";
/// Time limit of one command, and of a wait. A busy machine needs much of it.
pub(crate) const PATIENCE: Duration = Duration::from_secs(330);
const PAUSE: Duration = Duration::from_secs(1);
/// Folders that are empty and private inside.
const PRIVATE: [&str; 3] = ["/run", "/var/lib", "/var/log"];

/// The inside of the namespaces, with a working directory.
#[derive(Debug)]
pub(crate) struct Sandbox {
    folder: PathBuf,
    started: Instant,
}

/// Runs `body` inside. To be called once, from the thread of a test.
pub(crate) fn run(body: impl FnOnce(&Sandbox) -> Result<()>) -> Result<()> {
    if let Some(folder) = std::env::var_os(FOLDER) {
        return body(&Sandbox::enter(folder.into())?);
    }
    let folder = tempfile::tempdir()?;
    let thread = std::thread::current();
    // The namespaces also end if this process is killed.
    let status = Command::new("setpriv")
        .args("--pdeathsig KILL unshare --net --pid --fork --kill-child --mount-proc".split(' '))
        .args(["timeout", "--foreground", "--verbose", TEST_SECONDS])
        .arg(std::env::current_exe()?)
        .args(["--include-ignored", "--nocapture", "--quiet", "--exact"])
        .arg(thread.name().context("the name of the test")?)
        .env(FOLDER, folder.path())
        .stdin(Stdio::null())
        .status()?;
    crate::support::kubernetes::remove_control_groups(folder.path());
    ensure!(status.success(), "the test failed in its sandbox: {status}");
    ensure!(
        folder.path().join("bin").exists(),
        "the test did not run in its sandbox"
    );
    Ok(())
}

impl Sandbox {
    fn enter(folder: PathBuf) -> Result<Self> {
        ensure!(
            std::os::unix::process::parent_id() == 1,
            "{FOLDER} is set outside of a sandbox"
        );
        let needed = [crate::support::root(), std::env::current_exe()?, folder.clone()];
        let sandbox = Self {
            folder,
            started: Instant::now(),
        };
        for name in ["bin", "logs"] {
            fs::create_dir(sandbox.path(name))?;
        }
        for private in PRIVATE {
            let is_needed = needed.iter().any(|path| path.starts_with(private));
            ensure!(
                !is_needed,
                "the test hides {private}: keep the sources and TMPDIR elsewhere"
            );
            sandbox.query(&format!("mount --no-mtab -t tmpfs none {private}"))?;
        }
        sandbox.query("ip link set lo up")?;
        Ok(sandbox)
    }

    /// The path of a file in the working directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    /// Writes a file, and creates its folder.
    pub(crate) fn write(&self, name: &str, content: impl ToString) -> Result<()> {
        let path = self.path(name);
        fs::create_dir_all(path.parent().context("a folder")?)?;
        Ok(fs::write(path, content.to_string())?)
    }

    /// Links a file or folder into the working directory. `bin` is in the `PATH`.
    pub(crate) fn link(&self, name: &str, target: &Path) -> Result<()> {
        Ok(std::os::unix::fs::symlink(target, self.path(name))?)
    }

    /// Starts a server, whose output goes to `logs/PROGRAM`. Spaces separate the arguments.
    pub(crate) fn serve(&self, program: &str, arguments: &str) -> Result<()> {
        let log = File::create(self.path("logs").join(program))?;
        let mut command = self.command(program);
        command
            .args(arguments.split_whitespace())
            .stdout(log.try_clone()?)
            .stderr(log);
        command.spawn().map(drop).with_context(|| program.to_owned())
    }

    /// Like `query`, and prints the commands with the time.
    pub(crate) fn shell(&self, commands: &str) -> Result<String> {
        println!("{:>4} s  {commands}", self.started.elapsed().as_secs());
        self.query(commands)
    }

    /// Runs commands until one fails, and returns their standard output. An error has all output.
    pub(crate) fn query(&self, commands: &str) -> Result<String> {
        // Files instead of pipes, which a command in the background would keep open.
        let out = tempfile::NamedTempFile::new_in(&self.folder)?;
        let err = tempfile::NamedTempFile::new_in(&self.folder)?;
        let mut bash = self.command("timeout");
        bash.arg(PATIENCE.as_secs().to_string())
            .args(["bash", "-ec", commands]);
        let status = bash.stdout(out.reopen()?).stderr(err.reopen()?).status()?;
        let out = fs::read_to_string(out)?;
        ensure!(
            status.success(),
            "{status}: {commands}\n{out}{}",
            fs::read_to_string(err)?
        );
        Ok(out.trim().to_owned())
    }

    /// Repeats commands until they succeed.
    pub(crate) fn wait_for(&self, commands: &str) -> Result<String> {
        eventually(|| self.query(commands))
    }

    fn command(&self, program: &str) -> Command {
        let path = format!(
            "{}:{}",
            self.path("bin").display(),
            std::env::var("PATH").unwrap_or_default()
        );
        let mut command = Command::new(program);
        command.env_clear().env("PATH", path).env("HOME", &self.folder);
        command.env("KUBECONFIG", self.path("kubeconfig"));
        command.current_dir(&self.folder).stdin(Stdio::null());
        command
    }
}

/// Repeats an attempt until it succeeds. After `PATIENCE`, it returns the last error.
pub(crate) fn eventually<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let begun = Instant::now();
    loop {
        match attempt() {
            Err(_) if begun.elapsed() < PATIENCE => std::thread::sleep(PAUSE),
            result => return result,
        }
    }
}
