//! The Debian package, made by `dpkg-deb` from the files in `deploy/debian`. It needs no root.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::binary::Binary;
use super::contents::Contents;
use super::files::{self, Packer};
use crate::step;

/// Files and folders of the source tree, and their places in the package.
const COPIED: [(&str, &str); 11] = [
    ("deploy/debian/conffiles", "DEBIAN/conffiles"),
    ("deploy/debian/flotilla.toml", "etc/flotilla/flotilla.toml"),
    ("deploy/debian/copyright", "usr/share/doc/flotilla/copyright"),
    (
        "deploy/debian/lintian-overrides",
        "usr/share/lintian/overrides/flotilla",
    ),
    (
        "deploy/systemd/flotilla.service",
        "lib/systemd/system/flotilla.service",
    ),
    (
        "deploy/systemd/flotilla.toml",
        "usr/share/doc/flotilla/examples/cluster.toml",
    ),
    (
        "deploy/systemd/60-flotilla.conf",
        "usr/share/doc/flotilla/examples/60-flotilla.conf",
    ),
    (
        "deploy/prometheus/alerts.yml",
        "usr/share/doc/flotilla/examples/alerts.yml",
    ),
    (
        "deploy/grafana/flotilla.json",
        "usr/share/doc/flotilla/examples/grafana.json",
    ),
    ("CHANGELOG.md", "usr/share/doc/flotilla/changelog"),
    ("docs", "usr/share/doc/flotilla"),
];

/// Files that Debian's policy wants compressed.
const COMPRESSED: [&str; 4] = [
    "usr/share/man/man1/flotilla.1",
    "usr/share/doc/flotilla/changelog",
    "usr/share/doc/flotilla/changelog.Debian",
    "usr/share/doc/flotilla/THIRD-PARTY-NOTICES",
];

/// Writes the package. Returns its path.
pub(super) fn make(binary: &Binary, contents: &Contents, licenses: &str, packer: &Packer) -> Result<PathBuf> {
    let root = binary.folder.join("debian");
    // A tilde sorts a pre-release, such as 1.0.0-rc.1, before its release.
    let version = format!("{}-1", contents.version.replacen('-', "~", 1));
    let maintainer = maintainer()?;
    let changelog = format!(
        "flotilla ({version}) unstable; urgency=medium\n\n  * See changelog.gz.\n\n -- {maintainer}  {}\n",
        packer.date("--rfc-email")?
    );
    files::copy_program(&binary.path, &root.join("usr/bin/flotilla"))?;
    write_files(&root, contents, licenses, &changelog)?;
    write_md5sums(&root)?;
    let control = std::fs::read_to_string(contents.source.join("deploy/debian/control"))?
        .replace("${version}", &version)
        .replace("${architecture}", binary.architecture)
        .replace("${maintainer}", &maintainer)
        .replace("${size}", &size_kib(&root)?.to_string())
        .replace("${libraries}", &library_dependencies(binary));
    files::write(&root.join("DEBIAN/control"), control)?;

    step::output_of(Command::new("chmod").args(["-R", files::MODES]).arg(&root))?;
    let package = binary
        .folder
        .join(format!("flotilla_{version}_{}.deb", binary.architecture));
    let mut dpkg = Command::new("dpkg-deb");
    dpkg.env("SOURCE_DATE_EPOCH", packer.time.to_string()).args([
        "--root-owner-group",
        "-Zgzip",
        &format!("-z{}", packer.compression),
    ]);
    step::output_of(dpkg.arg("--build").arg(&root).arg(&package))?;
    Ok(package)
}

fn write_files(root: &Path, contents: &Contents, licenses: &str, changelog: &str) -> Result<()> {
    for (from, to) in COPIED {
        files::copy(&contents.source.join(from), &root.join(to))?;
    }
    for script in ["postinst", "prerm", "postrm"] {
        let from = contents.source.join("deploy/debian").join(script);
        files::copy_program(&from, &root.join("DEBIAN").join(script))?;
    }
    for (path, text) in [
        ("doc/flotilla/THIRD-PARTY-NOTICES", licenses),
        ("doc/flotilla/changelog.Debian", changelog),
        ("man/man1/flotilla.1", &contents.man_page),
        ("bash-completion/completions/flotilla", &contents.bash),
        ("zsh/vendor-completions/_flotilla", &contents.zsh),
        ("fish/vendor_completions.d/flotilla.fish", &contents.fish),
    ] {
        files::write(&root.join("usr/share").join(path), text)?;
    }
    for path in COMPRESSED {
        files::gzip(&root.join(path), 9)?;
    }
    Ok(())
}

/// Writes the checksums for `dpkg --verify`. Those of files in `/etc` are kept by dpkg itself.
fn write_md5sums(root: &Path) -> Result<()> {
    let mut md5sum = Command::new("md5sum");
    for folder in ["lib", "usr"] {
        for file in files::list(&root.join(folder))? {
            md5sum.arg(file.strip_prefix(root)?);
        }
    }
    let sums = step::output_of(md5sum.current_dir(root))?;
    files::write(&root.join("DEBIAN/md5sums"), sums + "\n")
}

fn size_kib(root: &Path) -> Result<u64> {
    let size = |file: &PathBuf| Ok(file.metadata()?.len().div_ceil(1024));
    files::list(root)?.iter().map(size).sum()
}

/// The end of the field `Depends`. A binary that Zig has linked needs no libgcc.
fn library_dependencies(binary: &Binary) -> String {
    let mut packages = format!(", libc6 (>= {})", binary.glibc);
    if binary
        .libraries
        .iter()
        .any(|(file, _)| file.ends_with("libgcc_s.so.1"))
    {
        packages += ", libgcc-s1";
    }
    packages
}

/// The maintainer from the variables that Debian's tools use, or else the last committer.
fn maintainer() -> Result<String> {
    let part = |variable, format| {
        std::env::var(variable)
            .or_else(|_| step::output("git", &["log", "-1", format]))
            .context("outside a Git checkout, set DEBFULLNAME and DEBEMAIL to the package's maintainer")
    };
    Ok(format!(
        "{} <{}>",
        part("DEBFULLNAME", "--format=%cn")?,
        part("DEBEMAIL", "--format=%ce")?
    ))
}
