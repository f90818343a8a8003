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

use crate::{flags, step, tools};
use binary::Binary;
pub(crate) use build::{emulated_program, export};
use components::Components;
use contents::Contents;
use files::Packer;

const FLAGS: [&str; 6] = [
    "--tag",
    "--program",
    "--cross-program",
    "--only",
    "--out",
    "--compression",
];
const FORMATS: [&str; 4] = ["archive", "deb", "image", "chart"];

/// The command line of the task.
struct Options<'a> {
    program: Option<&'a str>,
    cross_program: Option<&'a str>,
    formats: Vec<&'a str>,
    out: PathBuf,
    compression: u64,
}

impl<'a> Options<'a> {
    fn parse(args: &'a [String]) -> Result<Self> {
        let value = |name| flags::value(args, &FLAGS, name);
        let options = Self {
            program: value("--program")?,
            cross_program: value("--cross-program")?,
            formats: value("--only")?.map_or_else(available_formats, |list| list.split(',').collect()),
            out: value("--out")?.map_or(step::target_dir().join("dist"), |out| step::root().join(out)),
            compression: flags::number(args, &FLAGS, "--compression", 9)?,
        };
        for format in &options.formats {
            ensure!(
                FORMATS.contains(format),
                "--only {format}: expected one of {}",
                FORMATS.join(", ")
            );
        }
        ensure!(
            (1..=9).contains(&options.compression),
            "--compression: expected 1 (fast) to 9 (small)"
        );
        ensure!(
            options.program.is_some() || options.cross_program.is_none(),
            "--cross-program also needs --program, which prints the man page and the completions"
        );
        Ok(options)
    }
}

fn available_formats<'a>() -> Vec<&'a str> {
    // The chart needs helm, so it is packaged only on request.
    let mut formats = vec!["archive", "deb", "image"];
    if !step::exists("dpkg-deb", "--version") {
        println!("release: Debian package skipped: dpkg-deb is missing; install the package dpkg");
        formats.retain(|format| *format != "deb");
    }
    formats
}

/// Builds or takes the binaries, and packages them.
pub(crate) fn run(args: &[String]) -> Result<()> {
    let options = Options::parse(args)?;
    if let Some(tag) = flags::value(args, &FLAGS, "--tag")? {
        let expected = concat!("v", env!("CARGO_PKG_VERSION"));
        ensure!(
            tag == expected,
            "the tag {tag} differs from the version in Cargo.toml: tag {expected}"
        );
    }
    let packer = Packer::new(options.compression)?;
    let (source, programs) = match options.program {
        Some(program) => {
            let given = [program].into_iter().chain(options.cross_program);
            (step::root(), given.map(PathBuf::from).collect())
        }
        None => build::last_commit()?,
    };
    std::fs::create_dir_all(&options.out).with_context(|| options.out.display().to_string())?;
    let staging = tempfile::TempDir::with_prefix_in(".staging-", &options.out)?;
    let binaries = programs
        .iter()
        .map(|program| Binary::without_debug_info(program, staging.path()));
    let binaries = binaries.collect::<Result<Vec<_>>>()?;
    let native = &binaries[0];
    let contents = Contents::read(source, &native.path)?;

    let mut made = Vec::new();
    for binary in &binaries {
        made.extend(package(binary, &contents, &packer, &options.formats)?);
    }
    if options.formats.contains(&"chart") {
        made.push(chart(&contents, staging.path())?);
    }
    if options.formats.contains(&"image") {
        image::write_root(native, &options.out.join("image"))?;
    }
    println!(
        "\nrelease: flotilla {} is in {}",
        contents.version,
        options.out.display()
    );
    publish(&made, &options.out)?;
    if options.program.is_none()
        && let Some(missing) = build::missing_cross_tools()
    {
        println!("release: aarch64 skipped. To build it: {missing}");
    }
    Ok(())
}

/// `cargo xtask pgo`: builds only the host's binary, from the working tree.
pub(crate) fn pgo(args: &[String]) -> Result<()> {
    let features = flags::value(args, &["--features"], "--features")?;
    let build = build::Build {
        source: &step::root(),
        commit: "",
        features: features.unwrap_or(build::FEATURES),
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

/// Moves finished files to the output folder, and lists their checksums. Other files there are
/// kept: `cargo build --profile dist` uses `target/dist`, too.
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
