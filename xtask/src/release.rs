//! `cargo xtask release`: builds the last commit as one binary for each architecture. Each
//! binary becomes an archive, a Debian package and a container image, with a bill of materials.

mod archive;
mod binary;
mod build;
mod components;
mod contents;
mod debian;
mod files;
mod image;
mod profile;
mod trial;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::{step, tools};
use binary::Binary;
pub(crate) use build::{emulated_program, export};
use components::Components;
use contents::Contents;
use files::Packer;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The formats to make, separated by commas. By default, all but the chart.
    #[arg(long, value_name = "FORMAT", value_delimiter = ',', value_parser = ["archive", "deb", "image", "chart"])]
    only: Vec<String>,
    /// The folder for the files, instead of target/dist.
    #[arg(long, value_name = "FOLDER")]
    out: Option<PathBuf>,
    /// From 1 (fast) to 9 (small).
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u64).range(1..=9))]
    compression: u64,
    /// Fails unless this tag is the version in Cargo.toml.
    #[arg(long, value_name = "vVERSION")]
    tag: Option<String>,
    /// Packages this binary, instead of building one for this machine and one for aarch64.
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Also packages this binary for another architecture.
    #[arg(long, value_name = "FILE", requires = "program")]
    cross_program: Option<PathBuf>,
}

#[derive(clap::Args)]
pub(crate) struct PgoOptions {
    /// The features of the build.
    #[arg(long, value_name = "LIST", default_value = build::FEATURES)]
    features: String,
}

fn formats(options: &Options) -> Vec<&str> {
    if !options.only.is_empty() {
        return options.only.iter().map(String::as_str).collect();
    }
    // The chart needs helm, so it is packaged only on request.
    let mut formats = vec!["archive", "deb", "image"];
    if !step::exists("dpkg-deb", "--version") {
        println!("release: Debian package skipped: dpkg-deb is missing; install the package dpkg");
        formats.retain(|format| *format != "deb");
    }
    formats
}

/// Builds or takes the binaries, and packages them.
pub(crate) fn run(options: &Options) -> Result<()> {
    let formats = formats(options);
    let out = match &options.out {
        Some(out) => step::root().join(out),
        None => step::target_dir().join("dist"),
    };
    if let Some(tag) = &options.tag {
        let expected = concat!("v", env!("CARGO_PKG_VERSION"));
        ensure!(
            tag == expected,
            "the tag {tag} differs from the version in Cargo.toml: tag {expected}"
        );
    }
    let packer = Packer::new(options.compression)?;
    let (source, programs) = match &options.program {
        Some(program) => {
            let given = [program].into_iter().chain(&options.cross_program);
            (step::root(), given.cloned().collect())
        }
        None => build::last_commit()?,
    };
    std::fs::create_dir_all(&out).with_context(|| out.display().to_string())?;
    let staging = tempfile::TempDir::with_prefix_in(".staging-", &out)?;
    let binaries = programs
        .iter()
        .map(|program| Binary::without_debug_info(program, staging.path()));
    let binaries = binaries.collect::<Result<Vec<_>>>()?;
    let native = &binaries[0];
    let contents = Contents::read(source, &native.path)?;

    let mut made = Vec::new();
    for binary in &binaries {
        made.extend(package(binary, &contents, &packer, &formats)?);
    }
    if formats.contains(&"chart") {
        made.push(chart(&contents, staging.path())?);
    }
    if formats.contains(&"image") {
        image::write_root(native, &out.join("image"))?;
    }
    println!("\nrelease: flotilla {} is in {}", contents.version, out.display());
    publish(&made, &out)?;
    if options.program.is_none()
        && let Some(missing) = build::missing_cross_tools()
    {
        println!("release: aarch64 skipped. To build it: {missing}");
    }
    Ok(())
}

/// `cargo xtask pgo`: builds only the host's binary, from the working tree.
pub(crate) fn pgo(options: &PgoOptions) -> Result<()> {
    let build = build::Build {
        source: &step::root(),
        commit: "",
        features: &options.features,
    };
    println!("\npgo: the binary is {}", build.for_host()?.display());
    Ok(())
}

/// Writes the files of one architecture into the staging folder of its binary.
fn package(binary: &Binary, contents: &Contents, packer: &Packer, formats: &[&str]) -> Result<Vec<PathBuf>> {
    let components = Components::read(&contents.source, &binary.target())?;
    let bill = binary.folder.join(format!("{}.cdx.json", contents.name(binary)));
    files::write(&bill, format!("{:#}\n", components.cyclonedx(&packer.rfc3339()?)))?;
    let licenses = components.licenses()?;
    let mut made = Vec::new();
    if formats.contains(&"archive") {
        made.push(archive::make(binary, contents, &licenses, packer)?);
    }
    if formats.contains(&"deb") {
        made.push(debian::make(binary, contents, &licenses, packer)?);
    }
    if formats.contains(&"image") {
        made.push(image::make(binary, contents, &licenses, packer)?);
    }
    for file in &made {
        trial::run(file, binary).with_context(|| format!("{} has failed its trial", file.display()))?;
    }
    made.insert(0, bill);
    Ok(made)
}

/// Packages the Helm chart, which has the version of the program.
fn chart(contents: &Contents, folder: &Path) -> Result<PathBuf> {
    let mut helm = Command::new(tools::installed("helm")?);
    helm.arg("package").arg(contents.source.join("helm/flotilla"));
    step::run("chart", helm.arg("--destination").arg(folder))?;
    let file = folder.join(format!("flotilla-{}.tgz", contents.version));
    ensure!(
        file.exists(),
        "set the versions in Chart.yaml to {}",
        contents.version
    );
    Ok(file)
}

/// Moves finished files to the output folder, and lists their checksums. Other files there stay.
fn publish(made: &[PathBuf], out: &Path) -> Result<()> {
    let mut sums = String::new();
    for file in made {
        let name = file.file_name().unwrap_or_default();
        sums += &format!("{}  {}\n", files::sha256(file)?, name.display());
        println!(
            "{:7.1} MB  {}",
            file.metadata()?.len() as f64 / 1e6,
            name.display()
        );
        std::fs::rename(file, out.join(name)).with_context(|| name.display().to_string())?;
    }
    files::write(&out.join("SHA256SUMS"), sums)
}
