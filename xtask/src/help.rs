//! `cargo xtask help`: one screen with all commands, and the options of each.

use anyhow::{Error, Result, anyhow};

use crate::measure;

const OVERVIEW: &str = "\
cargo xtask COMMAND [--help]    The usual tests run with plain `cargo test`.

Check
  test NAME..   builds and runs the tests whose names contain a NAME
  lint          checks format, dependencies, clippy and documentation
  fix           applies the automatic fixes of clippy and rustfmt
  update        writes all generated files
  ci            lints, simulations, real clients, clusters, chart; needs root
  full [PART]   all other tests, for hours; needs root
  tools [NAME]  only installs the tools of tests

Try harder
  simulate, crash, upgrade, fuzz, hostile, budget

Measure
  compare, field, fleet, growth, scale, storm, streams, integrations, users,
  restore

Run and ship
  cluster       runs three nodes and HAProxy on this machine
  release       builds the archive, Debian package, image and chart
  pgo, train    builds a profile-guided binary; runs only its training loads
";

/// One paragraph for each command, which starts with its name.
const COMMANDS: &str = "\
test [--show] NAME..
  Builds and runs the tests whose full names contain a NAME, such as
  `tests/access::tls`. With --show they run one by one, print their output,
  and include measurements.

lint
  Checks format, dependencies, clippy and documentation. It changes no file.

fix
  Applies the automatic fixes of clippy and rustfmt.

update
  Writes all generated files: the code of `proto/`, the references of keys and
  metrics, the lists of the interface, and the generated parts of the chart.

ci
  Installs tools, and runs the lints and the tests that CI adds to `cargo test`.

full [PART..]
  Installs tools, and runs these parts, or all: long, variants, seeds, five-nodes,
  upgrade, kubernetes, kafka, servers, libraries, packages, browser, hostile,
  year, field, fleet, fuzz

tools [NAME..]
  Installs these tools of the tests, or all of them.

simulate [--seeds N] [--first N] [--only NAME]
  Runs every simulation with N seeds (default 100), and prints a table.

crash [--rounds N]
  Kills a broker under load N times (default 100), and checks all guarantees.

upgrade [--from COMMIT | --program FILE] [--write LAYOUT]
  Upgrades three nodes of an older version (default: the last release) under
  load. With --write, it writes the data directories that tests/upgrade reads.

fuzz [--seconds N] [--target NAME]
  Runs all fuzz targets, or one, for N seconds of CPU time in all (default 60).

hostile [--within MS]
  Runs the tests with hostile clients one by one. A well-behaved client must
  always be served within MS milliseconds (default 250).

budget [--scale N] [--seed N] [--backlog MIB]
  Checks the memory budget: random rollouts at N times the usual size
  (default 10), and a new node that copies a backlog (default 5120 MiB).

storm --restart [--clients N]
  Restarts a broker, and reconnects N clients at once (default 20000).

integrations [--flotilla FILE]
  Measures a bridge, HTTP, PostgreSQL, and Kafka in both directions.

users [--flotilla FILE]
  Imports a million users into three nodes, exports them, and replaces a node.

restore [--flotilla FILE]
  Restores a million sessions into three waiting nodes, and backs them up.

release [--only archive,deb,image,chart] [--out FOLDER]
    [--compression 1..9] [--tag vVERSION]
    [--program FILE [--cross-program FILE]]
  Builds the last commit as an archive, a Debian package and an image, for
  this machine and for aarch64. With --program, it packages that binary instead.

pgo [--features LIST]
  Builds the working tree as a profile-guided binary for this machine.";

/// Prints the overview, or the options of the named command.
pub(crate) fn run(args: &[String]) -> Result<()> {
    if let Some(command) = args.first() {
        return of_command(command);
    }
    print!("{OVERVIEW}");
    Ok(())
}

/// Prints the options of a command. `storm` has some here, and some in `measure`.
pub(crate) fn of_command(command: &str) -> Result<()> {
    let is_measured = measure::TASKS.contains(&command);
    match COMMANDS
        .split("\n\n")
        .find(|paragraph| name(paragraph) == command)
    {
        Some(paragraph) => println!("cargo xtask {paragraph}"),
        None if is_measured => {}
        None => return Err(unknown(command)),
    }
    if is_measured {
        measure::run(command, &["--help".to_owned()])?;
    }
    Ok(())
}

/// The error for a command that does not exist.
pub(crate) fn unknown(command: &str) -> Error {
    anyhow!("unknown command `{command}`\n\n{OVERVIEW}")
}

fn name(paragraph: &str) -> &str {
    paragraph.split_whitespace().next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_overview_names_every_command_on_a_screen_of_80_by_24() {
        assert!(OVERVIEW.lines().count() < 24);
        assert!(OVERVIEW.lines().all(|line| line.len() <= 80));
        for command in COMMANDS.split("\n\n").map(name).chain(measure::TASKS) {
            assert!(
                OVERVIEW.split([' ', ',', '\n']).any(|word| word == command),
                "{command}"
            );
        }
    }
}
