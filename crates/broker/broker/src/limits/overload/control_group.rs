//! Memory limits of this process's control groups, and the memory charged to them: resident memory,
//! socket buffers and other kernel memory. The kernel throttles and kills processes by this count.

use std::fs;
use std::path::{Path, PathBuf};

use procfs_core::{FromRead, ProcessCGroups};

const ROOT: &str = "/sys/fs/cgroup";

/// A control group with a limit on its memory.
#[derive(Debug)]
pub(super) struct ControlGroup {
    version: &'static Version,
    folder: PathBuf,
    limit: u64,
}

/// Memory limit and usage of a control group, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Charge {
    pub(super) limit: u64,
    /// Usage without file pages, which the kernel reclaims first. `None` if it cannot be read.
    pub(super) charged: Option<u64>,
}

/// Files of a control group, which differ between the versions of the kernel interface.
#[derive(Debug)]
struct Version {
    /// Folder below the root of all groups.
    folder: &'static str,
    /// Files with a limit, of which the lowest counts. Above `memory.high`, the kernel throttles
    /// the process instead of killing it, so a node would miss its heartbeats.
    limits: &'static [&'static str],
    usage: &'static str,
    /// Lines of `memory.stat` with file pages, which the kernel reclaims before it kills a process.
    /// They include nested groups. Reading a file makes its pages active, so both kinds count.
    file_pages: [&'static str; 2],
    /// Line of `memory.stat` with cached names of files and directories, which the kernel reclaims
    /// as well. Version 1 has no such line.
    file_names: Option<&'static str>,
}

const VERSION_1: Version = Version {
    folder: "memory",
    limits: &["memory.limit_in_bytes"],
    usage: "memory.usage_in_bytes",
    file_pages: ["total_inactive_file", "total_active_file"],
    file_names: None,
};
const VERSION_2: Version = Version {
    folder: "",
    limits: &["memory.max", "memory.high"],
    usage: "memory.current",
    file_pages: ["inactive_file", "active_file"],
    file_names: Some("slab_reclaimable"),
};

/// The control groups of this process whose limit is below the machine's memory.
pub(super) fn limited_groups(machine: u64) -> Vec<ControlGroup> {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    limited(&groups, machine, read)
}

fn read(file: &Path) -> Option<String> {
    fs::read_to_string(file).ok()
}

fn limited(groups: &str, machine: u64, read: impl Fn(&Path) -> Option<String>) -> Vec<ControlGroup> {
    let group = |(version, folder): (&'static Version, PathBuf)| {
        // Without a limit, the file contains `max` or a number above any machine's memory.
        let limits = version.limits.iter().filter_map(|file| read(&folder.join(file)));
        let limit = limits.filter_map(|text| text.trim().parse::<u64>().ok()).min()?;
        (limit < machine).then_some(ControlGroup {
            version,
            folder,
            limit,
        })
    };
    folders(groups).into_iter().filter_map(group).collect()
}

impl ControlGroup {
    /// Reads the current usage of the group.
    pub(super) fn charge(&self) -> Charge {
        self.charge_by(read)
    }

    fn charge_by(&self, read: impl Fn(&Path) -> Option<String>) -> Charge {
        let usage = read(&self.folder.join(self.version.usage));
        let stat = read(&self.folder.join("memory.stat"));
        Charge {
            limit: self.limit,
            charged: charged(
                &usage.unwrap_or_default(),
                &stat.unwrap_or_default(),
                self.version,
            ),
        }
    }
}

fn charged(usage: &str, stat: &str, version: &Version) -> Option<u64> {
    let usage: u64 = usage.trim().parse().ok()?;
    let pages = |wanted: &str| -> Option<u64> {
        let mut lines = stat.lines().filter_map(|line| line.split_once(' '));
        let (_, bytes) = lines.find(|(name, _)| *name == wanted)?;
        bytes.trim().parse().ok()
    };
    let [inactive, active] = version.file_pages;
    let names = version.file_names.and_then(pages).unwrap_or(0);
    Some(usage.saturating_sub(pages(inactive)? + pages(active)? + names))
}

/// Folders that may have a memory limit: those of the process's own group and of its ancestors.
/// `groups` is the text of `/proc/self/cgroup`. A group without controllers is of version 2.
fn folders(groups: &str) -> Vec<(&'static Version, PathBuf)> {
    let mut folders = Vec::new();
    for own in ProcessCGroups::from_read(groups.as_bytes()).into_iter().flatten() {
        let version = match &own.controllers[..] {
            [] => &VERSION_2,
            names if names.iter().any(|name| name == "memory") => &VERSION_1,
            _ => continue,
        };
        let root = Path::new(ROOT).join(version.folder);
        let above = Path::new(own.pathname.trim_start_matches('/')).ancestors();
        folders.extend(above.map(|group| (version, root.join(group))));
    }
    folders
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    const MACHINE: u64 = 16 << 30;
    const MIB: u64 = 1 << 20;

    /// `memory.stat` as written by the kernel, shortened.
    const STAT_2: &str = "anon 209715200\nfile 94371840\nkernel 73400320\nkernel_stack 2097152\nsock 62914560\n\
                          file_mapped 4194304\ninactive_anon 209715200\nactive_anon 0\ninactive_file 83886080\n\
                          active_file 10485760\nslab_reclaimable 20971520\nslab_unreclaimable 31457280\nslab 52428800\n";
    const STAT_1: &str = "cache 94371840\nrss 209715200\ninactive_file 1048576\nactive_file 0\n\
                          hierarchical_memory_limit 536870912\ntotal_cache 94371840\ntotal_inactive_file 83886080\n\
                          total_active_file 10485760\n";

    fn charges(of_process: &str, files: &[(&str, &str)]) -> Vec<Charge> {
        let files: HashMap<&Path, &str> = files
            .iter()
            .map(|(path, text)| (Path::new(*path), *text))
            .collect();
        let read = |file: &Path| files.get(file).map(|text| (*text).to_owned());
        let groups = limited(of_process, MACHINE, read);
        groups.iter().map(|group| group.charge_by(read)).collect()
    }

    #[test]
    fn charge_excludes_file_pages() {
        // 420 MiB are in use, of which 90 MiB are file pages.
        let charged = Charge {
            limit: 512 * MIB,
            charged: Some(330 * MIB),
        };
        let version_2 = charges(
            "0::/\n",
            &[
                ("/sys/fs/cgroup/memory.max", "536870912\n"),
                // Includes another 20 MiB for cached file names.
                ("/sys/fs/cgroup/memory.current", "461373440\n"),
                ("/sys/fs/cgroup/memory.stat", STAT_2),
            ],
        );
        assert_eq!(version_2, [charged]);
        // The path is that of the host, but in the container the files are at the root.
        let version_1 = charges(
            "9:name=systemd:/docker/ab\n4:memory:/docker/ab\n3:cpu,cpuacct:/docker/ab\n0::/\n",
            &[
                ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "536870912\n"),
                ("/sys/fs/cgroup/memory/memory.usage_in_bytes", "440401920\n"),
                ("/sys/fs/cgroup/memory/memory.stat", STAT_1),
            ],
        );
        assert_eq!(version_1, [charged]);
    }

    #[test]
    fn limit_of_parent_group_counts_with_usage_of_parent() {
        let found = charges(
            "0::/pods/pod/one\n",
            &[
                ("/sys/fs/cgroup/pods/pod/one/memory.max", "max\n"),
                ("/sys/fs/cgroup/pods/pod/one/memory.current", "1\n"),
                ("/sys/fs/cgroup/pods/pod/memory.max", "1073741824\n"),
                ("/sys/fs/cgroup/pods/pod/memory.current", "461373440\n"),
                ("/sys/fs/cgroup/pods/pod/memory.stat", STAT_2),
                ("/sys/fs/cgroup/pods/memory.max", "max\n"),
            ],
        );
        let pod = Charge {
            limit: 1024 * MIB,
            charged: Some(330 * MIB),
        };
        assert_eq!(found, [pod]);
    }

    #[test]
    fn lower_of_throttling_limit_and_hard_limit_counts() {
        for (high, max, expected) in [
            ("1048576\n", "max\n", vec![MIB]),
            ("1048576\n", "2097152\n", vec![MIB]),
            ("4194304\n", "2097152\n", vec![2 * MIB]),
            ("max\n", "2097152\n", vec![2 * MIB]),
            ("max\n", "max\n", vec![]),
        ] {
            let found = charges(
                "0::/flotilla.service\n",
                &[
                    ("/sys/fs/cgroup/flotilla.service/memory.high", high),
                    ("/sys/fs/cgroup/flotilla.service/memory.max", max),
                ],
            );
            let limits: Vec<u64> = found.iter().map(|charge| charge.limit).collect();
            assert_eq!(limits, expected, "high {high}, max {max}");
        }
    }

    #[test]
    fn limit_above_machine_memory_is_ignored() {
        for (of_process, file, limit) in [
            ("0::/\n", "/sys/fs/cgroup/memory.max", "max\n"),
            (
                "4:memory:/\n",
                "/sys/fs/cgroup/memory/memory.limit_in_bytes",
                "9223372036854771712\n",
            ),
            ("4:cpu:/\n", "/sys/fs/cgroup/memory.max", "1\n"),
            ("", "/sys/fs/cgroup/memory.max", "1\n"),
        ] {
            assert_eq!(charges(of_process, &[(file, limit)]), [], "{of_process}");
        }
    }

    #[test]
    fn limit_counts_even_if_usage_is_unreadable() {
        for stat in ["", "inactive_file x\nactive_file 1\n", "inactive_file 1\n"] {
            let found = charges(
                "0::/\n",
                &[
                    ("/sys/fs/cgroup/memory.max", "1048576\n"),
                    ("/sys/fs/cgroup/memory.current", "7\n"),
                    ("/sys/fs/cgroup/memory.stat", stat),
                ],
            );
            let unreadable = Charge {
                limit: MIB,
                charged: None,
            };
            assert_eq!(found, [unreadable], "{stat}");
        }
    }
}
