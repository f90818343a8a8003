//! The binary that goes into packages: its architecture and the libraries that it needs.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::step;

/// Names of each supported architecture: in `readelf`, in compilers, and in Debian and OCI.
const ARCHITECTURES: [(&str, &str, &str); 2] =
    [("X86-64", "x86_64", "amd64"), ("AArch64", "aarch64", "arm64")];

/// A copy of the broker without symbols.
pub(super) struct Binary {
    pub(super) path: PathBuf,
    /// Staging folder for everything that is made from this binary.
    pub(super) folder: PathBuf,
    /// Architecture as Debian and OCI name it.
    pub(super) architecture: &'static str,
    /// The loader and the shared libraries: each file on this machine, and its path in an image.
    pub(super) libraries: Vec<(PathBuf, PathBuf)>,
    /// The oldest glibc on which it runs.
    pub(super) glibc: Glibc,
    cpu: &'static str,
}

impl Binary {
    /// Copies a program into a new folder below `staging`, without debug information. The symbols
    /// stay, so that backtraces name functions.
    pub(super) fn without_debug_info(program: &Path, staging: &Path) -> Result<Self> {
        let shown = program.display();
        let header = readelf("--file-header", program)?;
        let (_, cpu, architecture) = ARCHITECTURES
            .into_iter()
            .find(|(machine, ..)| header.contains(machine))
            .with_context(|| format!("{shown}: only x86_64 and aarch64 are supported"))?;
        let folder = staging.join(cpu);
        ensure!(!folder.exists(), "{shown}: there is already a binary for {cpu}");
        std::fs::create_dir(&folder)?;
        let is_native = cpu == std::env::consts::ARCH;
        let glibc = Glibc::needed_by(program)?;
        let libraries = if is_native {
            own_libraries(program)?
        } else {
            cross_libraries(program, cpu)?
        };
        let path = folder.join("flotilla");
        let prefix = if is_native {
            String::new()
        } else {
            format!("{cpu}-linux-gnu-")
        };
        let mut strip = Command::new(format!("{prefix}strip"));
        strip
            .args(["--strip-debug", "--remove-section=.comment", "-o"])
            .arg(&path)
            .arg(program);
        step::output_of(&mut strip).with_context(|| format!("stripping {shown} needs binutils for {cpu}"))?;
        Ok(Self {
            path,
            folder,
            architecture,
            libraries,
            glibc,
            cpu,
        })
    }

    /// The compiler's name for the platform.
    pub(super) fn target(&self) -> String {
        format!("{}-unknown-linux-gnu", self.cpu)
    }

    /// The words of a command before this binary's path. There are none if it runs natively.
    pub(super) fn emulator(&self) -> Vec<String> {
        if self.cpu == std::env::consts::ARCH {
            return Vec::new();
        }
        emulator(self.cpu).into()
    }
}

/// The start of a command that runs a program for another processor.
pub(super) fn emulator(cpu: &str) -> [String; 3] {
    [format!("qemu-{cpu}"), "-L".to_owned(), cross_root(cpu)]
}

/// The folder in which Debian's cross packages keep the libraries for another processor.
fn cross_root(cpu: &str) -> String {
    format!("/usr/{cpu}-linux-gnu")
}

fn own_libraries(program: &Path) -> Result<Vec<(PathBuf, PathBuf)>> {
    let listed = step::output_of(Command::new("ldd").arg(program))?;
    Ok(test_tools::ldd::files_for_image(&listed))
}

fn cross_libraries(program: &Path, cpu: &str) -> Result<Vec<(PathBuf, PathBuf)>> {
    // The lines end in `[libc.so.6]` and `/lib/ld-linux-aarch64.so.1]`.
    let listed = readelf("--dynamic", program)? + "\n" + &readelf("--program-headers", program)?;
    let lines = listed
        .lines()
        .filter(|line| line.contains("(NEEDED)") || line.contains("interpreter:"));
    let names = lines.filter_map(|line| line.strip_suffix(']')?.rsplit(['[', '/']).next());
    let paths = names.map(|name| Path::new("lib").join(name));
    Ok(paths
        .map(|path| (Path::new(&cross_root(cpu)).join(&path), path))
        .collect())
}

/// A version of the C library.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Glibc(pub(super) u32, pub(super) u32);

impl Glibc {
    /// The newest version of the symbols that a program takes from glibc.
    pub(super) fn needed_by(program: &Path) -> Result<Self> {
        Self::newest_in(&readelf("--version-info", program)?).with_context(|| {
            format!(
                "{} is linked statically, so it would crash on a module in /etc/nsswitch.conf: \
                 build it without crt-static",
                program.display()
            )
        })
    }

    fn newest_in(text: &str) -> Option<Self> {
        let parse = |word: &str| {
            let mut numbers = word.strip_prefix("GLIBC_")?.split('.');
            Some(Self(numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
        };
        text.split_whitespace().filter_map(parse).max()
    }
}

impl fmt::Display for Glibc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

fn readelf(part: &str, program: &Path) -> Result<String> {
    step::output_of(Command::new("readelf").arg(part).arg(program))
        .with_context(|| format!("{} cannot be read as a Linux program", program.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn glibc_versions_are_compared_as_numbers() {
        let listed = "Name: GLIBC_2.3.4 Flags\nName: GLIBC_2.28 Name: GLIBC_2.9 GCC_3.0 GLIBC_PRIVATE";
        assert_eq!(Glibc::newest_in(listed), Some(Glibc(2, 28)));
        assert_eq!(
            Glibc::newest_in("No version information found in this file."),
            None
        );
    }
}
