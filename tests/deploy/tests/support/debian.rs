//! An emulated Debian machine with its own kernel and systemd. It needs no KVM.

use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Daemon, built_program, free_address, wait_for};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{run, tool};

/// Time limit for a boot or a command. The emulator is slow, and shares the CPU with other tests.
pub(crate) const SLOW: Duration = Duration::from_secs(600);
/// The guest's port to which `DebianMachine::mqtt` leads.
pub(crate) const MQTT_PORT: u16 = 1884;
/// The guest's name for its empty second disk.
pub(crate) const DATA_DISK: &str = "/dev/vdb";
const SUCCESS: &str = "the commands have succeeded\n";

/// The machine. It ends with this value.
pub(crate) struct DebianMachine {
    emulator: Option<Daemon>,
    image: PathBuf,
    files: TempDir,
    shell: SocketAddr,
    pub(crate) mqtt: SocketAddr,
}

impl DebianMachine {
    /// Boots a new machine that has a copy of this file in `/root`.
    pub(crate) async fn start(file: &Path) -> Result<Self> {
        let image = built_program()?.with_file_name("debian-image");
        let files = TempDir::with_prefix("flotilla-machine-")?;
        let script = r#"bash tests/deploy/scripts/debian-image.sh "$0"
            cp --sparse=always "$0/root.img" "$1"
            tar -cf "$1/given.img" -C "${2%/*}" "${2##*/}""#;
        let said = run(
            Path::new("sh"),
            [Path::new("-ec"), script.as_ref(), &image, files.path(), file],
        )?;
        ensure!(said.success, "{}{}", said.out, said.err);
        File::create(files.path().join("data.img"))?.set_len(4 << 30)?;
        let mut machine = Self {
            emulator: None,
            image,
            files,
            shell: free_address()?,
            mqtt: free_address()?,
        };
        machine.boot().await?;
        machine.shell("tar -xf /dev/vdc").await?;
        Ok(machine)
    }

    /// Switches the machine on, and waits until its shell answers.
    pub(crate) async fn boot(&mut self) -> Result<()> {
        let mut qemu = Command::new(tool("qemu-system-x86_64"));
        qemu.args("-accel tcg -m 1536 -nodefaults -display none -no-reboot -serial stdio".split(' '))
            .args([
                "-device",
                "virtio-rng-pci",
                "-device",
                "virtio-net-pci,netdev=host,romfile=",
            ])
            .args([
                "-append",
                "root=/dev/vda rw console=ttyS0 panic=-1 mitigations=off cryptomgr.notests",
            ]);
        qemu.arg("-kernel").arg(self.image.join("vmlinuz"));
        qemu.arg("-initrd").arg(self.image.join("initrd.img"));
        for disk in ["root", "data", "given"] {
            qemu.args(["-drive", &format!("file={disk}.img,format=raw,if=virtio")]);
        }
        let ports = format!(
            "hostfwd=tcp:{}-:2222,hostfwd=tcp:{}-:{MQTT_PORT}",
            self.shell, self.mqtt
        );
        qemu.args(["-netdev", &format!("user,id=host,restrict=on,{ports}")]);
        let console = self.files.path().join("console");
        let emulator = self
            .emulator
            .insert(Daemon::start(qemu.current_dir(&self.files), &console)?);
        // A forwarded port accepts connections before the guest listens.
        let has_booted = wait_for(async || emulator.log().contains("Multi-User System"), SLOW).await;
        has_booted.with_context(|| format!("the machine has not booted:\n{}", emulator.log()))
    }

    /// Cuts the power. The guest's page cache is lost, but no write is torn.
    pub(crate) fn cut_power(&mut self) {
        self.emulator = None;
    }

    /// Runs commands as root in `/root`, until one fails. Returns their output.
    pub(crate) async fn shell(&self, commands: &str) -> Result<String> {
        let script = format!(
            "cd /root; (set -e\n{commands}\n) </dev/null 2>&1\n[ $? = 0 ] && printf '{SUCCESS}'; exit\n"
        );
        let mut output = String::new();
        let talking = async {
            let mut shell = TcpStream::connect(self.shell).await?;
            shell.write_all(script.as_bytes()).await?;
            shell.read_to_string(&mut output).await
        };
        timeout(SLOW, talking)
            .await
            .with_context(|| commands.to_owned())??;
        let said = output.strip_suffix(SUCCESS).map(str::to_owned);
        said.with_context(|| format!("failed in the machine:\n{commands}\n{output}"))
    }
}
