//! A small file system, for nodes whose disk fills.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

/// It is unmounted when dropped.
pub(crate) struct SmallDisk(PathBuf);

impl SmallDisk {
    pub(crate) fn mount(at: &Path, size_mib: u64) -> Result<SmallDisk> {
        Self::mount_with(at, &format!("size={size_mib}m"))
    }

    /// `options` are those of tmpfs.
    pub(crate) fn mount_with(at: &Path, options: &str) -> Result<SmallDisk> {
        std::fs::create_dir_all(at)?;
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(at);
        let mounted = mount.output()?;
        ensure!(mounted.status.success(), "{mounted:?}");
        Ok(SmallDisk(at.to_owned()))
    }

    /// Mounts btrfs, which shows 8 GiB of free space but refuses writes beyond `quota`.
    pub(crate) fn mount_with_quota(at: &Path, quota: &str) -> Result<SmallDisk> {
        std::fs::create_dir_all(at)?;
        let disk = SmallDisk(at.to_owned());
        let script = r#"truncate -s 8G "$1.img" && mkfs.btrfs -q "$1.img" && mount -o loop "$1.img" "$1" &&
            btrfs quota enable "$1" && btrfs qgroup limit "$2" "$1""#;
        let made = Command::new("sh")
            .args(["-c", script, "sh"])
            .arg(at)
            .arg(quota)
            .output()?;
        ensure!(made.status.success(), "{made:?}");
        Ok(disk)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// The file that `fill` writes.
    pub(crate) fn ballast(&self) -> PathBuf {
        self.0.join("ballast")
    }

    pub(crate) fn free_bytes(&self) -> Result<u64> {
        let shown = Command::new("df")
            .args(["-B1", "--output=avail"])
            .arg(&self.0)
            .output()?;
        let text = String::from_utf8(shown.stdout)?;
        Ok(text.lines().last().unwrap_or_default().trim().parse()?)
    }

    /// Lets the file of `fill` grow until this many bytes are free.
    pub(crate) fn leave_free(&self, bytes: u64) -> Result<()> {
        let mut file = File::options().create(true).append(true).open(self.ballast())?;
        for _ in 0..self.free_bytes()?.saturating_sub(bytes) >> 20 {
            file.write_all(&vec![1; 1 << 20])?;
        }
        Ok(())
    }

    /// Fills the file system completely.
    pub(crate) fn fill(&self) -> Result<()> {
        let mut file = File::create(self.ballast())?;
        for size in [1 << 20, 4096, 1] {
            while file.write_all(&vec![1; size]).is_ok() {}
        }
        Ok(())
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // A lazy unmount: a process that was just killed may still hold a file.
        Command::new("umount").arg("-l").arg(&self.0).status().ok();
    }
}
