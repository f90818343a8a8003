//! The binary that goes into packages: its architecture and the libraries that it needs.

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
    /// Shared libraries on this machine. Empty for a static binary.
    pub(super) libraries: Vec<String>,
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
        let mut libraries = Vec::new();
        if !is_static(program)? {
            ensure!(is_native, "{shown}: a binary for {cpu} must be linked statically");
            println!(
                "release: {shown} is not static, so archive and package need this machine's glibc or a newer one"
            );
            let listed = step::output_of(Command::new("ldd").arg(program))?;
            let paths = listed.split_whitespace().filter(|word| word.starts_with('/'));
            libraries.extend(paths.map(str::to_owned));
        }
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
            cpu,
        })
    }

    /// The compiler's name for the platform.
    pub(super) fn target(&self) -> String {
        format!("{}-unknown-linux-gnu", self.cpu)
    }
}

/// Whether a program of any architecture runs without shared libraries.
pub(super) fn is_static(program: &Path) -> Result<bool> {
    Ok(!readelf("--dynamic", program)?.contains("(NEEDED)"))
}

fn readelf(part: &str, program: &Path) -> Result<String> {
    step::output_of(Command::new("readelf").arg(part).arg(program))
        .with_context(|| format!("{} cannot be read as a Linux program", program.display()))
}
