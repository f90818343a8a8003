//! Installs the tools of `test_tools::catalog`, by package name.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::builder::PossibleValuesParser;
use test_tools::catalog::{self, Source, TOOLS};

use crate::step;

/// Servers that Debian starts when it installs them. They would occupy their ports.
const SERVICES: [&str; 9] = [
    "clickhouse-server",
    "haproxy",
    "influxdb",
    "mosquitto",
    "nginx",
    "pgbouncer",
    "postgresql",
    "prometheus",
    "victoria-metrics",
];

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Installs only these tools.
    #[arg(value_name = "NAME", value_parser = PossibleValuesParser::new(all_names()))]
    names: Vec<String>,
}

/// `cargo xtask tools`: installs the named tools, or all of them.
pub(crate) fn run(options: &Options) -> Result<()> {
    let mut names = all_names();
    names.retain(|name| options.names.is_empty() || options.names.iter().any(|wanted| wanted == name));
    install(&names)
}

fn all_names() -> Vec<&'static str> {
    TOOLS.iter().map(|tool| tool.name).collect()
}

/// The path of a tool, which is installed first if it is missing.
pub(crate) fn installed(name: &str) -> Result<PathBuf> {
    install(&[name])?;
    find(name).with_context(|| format!("{name} is still missing after its installation"))
}

/// The path of a tool, if it is installed.
pub(crate) fn find(name: &str) -> Option<PathBuf> {
    test_tools::find(name, &folder())
}

/// Installs those of these tools that are missing. It goes on after a failure, and reports all.
pub(crate) fn install(names: &[&str]) -> Result<()> {
    let missing: Vec<&str> = names
        .iter()
        .copied()
        .filter(|name| find(name).is_none())
        .collect();
    let mut results = vec![debian_packages(&missing)];
    results.extend(missing.iter().map(|name| in_own_folder(name)));
    // The next build of the tests ignores those that need other tools.
    test_tools::record_found(&folder()).context("target/tools")?;
    step::all_of(results)
}

fn folder() -> PathBuf {
    step::target_dir().join("tools")
}

/// Installs the Debian packages of these tools, and of the programs that install the others.
fn debian_packages(names: &[&str]) -> Result<()> {
    let needed = names.iter().flat_map(|name| match catalog::known(name).source {
        Source::Python(_) | Source::MicroPython(_) => vec!["python3"],
        Source::Npm(_) => vec!["node", "npm"],
        Source::Maven(_) => vec!["javac", "mvn"],
        _ => vec![*name],
    });
    let missing: Vec<&str> = needed.filter(|name| find(name).is_none()).collect();
    let mut packages = Vec::new();
    for name in &missing {
        if let Source::Debian(names) = catalog::known(name).source {
            packages.extend(names.split(' '));
        }
    }
    if packages.is_empty() {
        return Ok(());
    }
    let advice = format!("as root, run: apt-get install {}", packages.join(" "));
    let is_root = step::output("id", &["-u"]).is_ok_and(|id| id == "0");
    ensure!(is_root, "tools are missing; {advice}");
    for arguments in [
        vec!["update"],
        [&["install", "--no-install-recommends"], &packages[..]].concat(),
    ] {
        let mut apt_get = Command::new("apt-get");
        apt_get.env("DEBIAN_FRONTEND", "noninteractive");
        step::run("apt-get", apt_get.args(["-y", "-qq"]).args(arguments)).with_context(|| advice.clone())?;
    }
    for service in SERVICES
        .into_iter()
        .filter(|service| packages.contains(service) || missing.contains(service))
    {
        // These commands fail without a service manager. Then there is nothing to stop.
        Command::new("service").args([service, "stop"]).output().ok();
        Command::new("systemctl").args(["disable", service]).output().ok();
    }
    Ok(())
}

/// Installs a tool into `target/tools/NAME`, if it belongs there. A failure leaves no folder, so
/// that the tool does not count as installed.
fn in_own_folder(name: &str) -> Result<()> {
    let folder = folder().join(name);
    let result = match catalog::known(name).source {
        Source::Machine | Source::Debian(_) => return Ok(()),
        Source::Python(package) => python_package(package, &folder),
        Source::MicroPython(packages) => micropython_packages(packages, &folder),
        Source::Npm(packages) => npm_packages(packages, &folder),
        Source::Conda(package) => conda_package(package, &folder),
        Source::Maven(artifacts) => maven_artifacts(artifacts, &folder),
        Source::Go(packages) => go_packages(packages, &folder),
        Source::GoProgram(module) => go_program(module, &folder),
    };
    if result.is_err() {
        std::fs::remove_dir_all(&folder).ok();
    }
    result.with_context(|| format!("{name} could not be installed"))
}

fn python_package(packages: &str, folder: &Path) -> Result<()> {
    step::output_of(
        Command::new("python3")
            .args(["-m", "venv", "--clear"])
            .arg(folder),
    )
    .context("Python cannot make a virtual environment; as root, run: apt-get install python3-venv")?;
    let mut pip = Command::new(folder.join("bin/python"));
    pip.args("-m pip install --quiet --disable-pip-version-check --no-input --no-compile".split(' '));
    step::run(packages, pip.args(packages.split(' ')))
}

/// pip cannot install these packages, because they have no build script. It only tells where their
/// archives are. The package `micropython-A.B` has the module `A/B.py`.
fn micropython_packages(packages: &str, folder: &Path) -> Result<()> {
    python_package("pip", folder)?;
    for package in packages.split(' ') {
        let (name, version) = package.split_once("==").context("expected NAME==VERSION")?;
        let archive = format!("{name}-{version}.tar.gz");
        let mut pip = Command::new(folder.join("bin/python"));
        let output = pip
            .args(["-m", "pip", "index", "versions", "-vv", name])
            .output()?;
        let log = String::from_utf8_lossy(&output.stdout);
        let link = log.split([' ', '#']).find(|word| word.ends_with(&archive));
        let errors = String::from_utf8_lossy(&output.stderr);
        let link = link.with_context(|| format!("pip does not find {archive}\n{errors}"))?;
        let mut curl = Command::new(installed("curl")?);
        step::output_of(curl.args(["-fsSLo", &archive, link]).current_dir(folder))?;
        let module = name.trim_start_matches("micropython-").replace('.', "/");
        let mut tar = Command::new("tar");
        tar.args(["-xf", &archive, "--strip-components=1"]);
        step::output_of(
            tar.arg(format!("{name}-{version}/{module}.py"))
                .current_dir(folder),
        )?;
    }
    Ok(())
}

fn npm_packages(packages: &str, folder: &Path) -> Result<()> {
    std::fs::create_dir_all(folder)?;
    std::fs::write(folder.join("package.json"), "{\"private\": true}\n")?;
    let mut npm = Command::new("npm");
    npm.args("install --no-audit --no-fund --loglevel=error".split(' '));
    step::run(packages, npm.args(packages.split(' ')).current_dir(folder))
}

fn conda_package(package: &str, folder: &Path) -> Result<()> {
    let mut micromamba = Command::new("micromamba");
    micromamba.args(["create", "--quiet", "--yes", "--channel", "conda-forge"]);
    micromamba.args(package.split(' '));
    step::run(package, micromamba.arg("--prefix").arg(folder))
        .with_context(|| format!("put {package} or micromamba into the PATH"))
}

fn maven_artifacts(artifacts: &str, folder: &Path) -> Result<()> {
    let mut dependencies = String::new();
    for artifact in artifacts.split(' ') {
        let [group, name, version] = artifact.split(':').collect::<Vec<_>>()[..] else {
            anyhow::bail!("`{artifact}` is not GROUP:ARTIFACT:VERSION");
        };
        dependencies += &format!(
            "<dependency><groupId>{group}</groupId><artifactId>{name}</artifactId>\
             <version>{version}</version></dependency>"
        );
    }
    let project = format!(
        "<project><modelVersion>4.0.0</modelVersion><groupId>tools</groupId><artifactId>tools</artifactId>\
         <version>1</version><dependencies>{dependencies}</dependencies></project>\n"
    );
    std::fs::create_dir_all(folder)?;
    std::fs::write(folder.join("pom.xml"), project)?;
    let mut maven = Command::new("mvn");
    maven.args(["--batch-mode", "--quiet", "-DoutputDirectory=jars"]);
    maven.arg("org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies");
    step::run(artifacts, maven.current_dir(folder))
}

fn go_program(module: &str, folder: &Path) -> Result<()> {
    let mut go = Command::new(installed("go")?);
    step::run(module, go.args(["install", module]).env("GOBIN", folder))
        .context("if the module needs a newer Go, name that in GOTOOLCHAIN")
}

fn go_packages(packages: &str, folder: &Path) -> Result<()> {
    let mut go = Command::new(installed("go")?);
    std::fs::create_dir_all(folder)?;
    std::fs::write(folder.join("go.mod"), "module tools\n\ngo 1.27\n")?;
    go.arg("get").args(packages.split(' '));
    step::run(packages, go.current_dir(folder))
}
