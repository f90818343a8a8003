//! `cargo xtask`: tasks for checking, testing, fuzzing, measuring and trying out the project.

mod check;
mod flags;
mod fuzz;
mod loads;
mod measure;
mod release;
mod simulate;
mod step;
mod tools;
mod upgrade;

use std::process::ExitCode;

const HELP: &str = "\
cargo xtask COMMAND

  test                   runs the tests that need no root and no further tool
  test [--show] NAME..   runs the tests of any tier whose names contain a NAME; with --show one by one, with their
                         output, and including measurements
  lint                   checks format, dependencies, clippy and documentation; changes no file
  fix                    applies the automatic fixes of clippy and rustfmt
  ci                     installs tools, and runs `lint`, `test`, and the tests with real clients, clusters and the chart
  full [PART..]          installs tools, and runs all other tests: variants, seeds, five-nodes, upgrade, kubernetes,
                         kafka, packages, browser, hostile, libraries, fleet, fuzz
  tools [NAME..]         only installs tools
  crash [--rounds N]     kills a broker under load N times (default 100) and checks that all delivery guarantees hold
  hostile [--within MS]  runs the tests with hostile clients one by one; a well-behaved client must always be
                         served within MS milliseconds (default 250)
  budget [--scale N] [--seed N] [--backlog MIB]
                         checks the memory budget: random rollouts at N times the usual size (default 10), and a
                         new node that copies a backlog (default 5120 MiB)
  storm [--only passwords|handshakes] [--times N,N,..] [--seconds N] [--rsa-bits N] [--no-mosquitto] [--flotilla FILE]
                         measures admissions of slow, impatient devices at 1, 3 and 10 times a broker's capacity
  storm --restart [--clients N]
                         restarts a broker and reconnects N clients at once (default 20000)
  simulate [--seeds N] [--first N] [--only NAME]
                         runs every simulation of a cluster with N seeds (default 100) and prints a table
  upgrade [--from COMMIT | --program FILE] [--write LAYOUT]
                         upgrades three nodes of an older version (default: the last release) under load; with --write,
                         it writes the data directories that tests/upgrade reads
  fuzz [--seconds N] [--target NAME]
                         runs all fuzz targets, or one of them, for N seconds of CPU time in total (default 60)
  cluster [--nodes N]    runs N nodes (default 3) and HAProxy on this machine until Ctrl-C
  compare [OPTIONS]      measures Flotilla and other brokers under the same load
  compare --cluster [OPTIONS]
                         measures saturating loads, takeovers and a failover on three nodes
  compare --habits [NAME,..] [OPTIONS]
                         measures the reports, commands and visits of 3,000 devices on three nodes and on six
  fleet [--devices N] [--nodes N] [--until STEP] [--baseline FILE] [--plot FILE] [OPTIONS]
                         connects N devices (default 100000), drains, kills and restarts their nodes, and checks that
                         nothing is lost and that the cluster stays calm
  growth [--sizes N,N,..] [--only KIND] [--minutes N]
                         measures time, memory and waiting clients for 10,000 to a million retained messages,
                         filters and queued references
  scale [--only processes|simulation|idle] [--nodes N,N,..] [--devices N] [--operations N] [--seconds N]
        [--program FILE] [--beside FILE] [--load FILE]
                         counts the work for a device on 3, 6 and 9 processes and on 3, 27 and 100 simulated nodes,
                         measures idle nodes, also of the program after --beside, and checks the goals of scaling out
  streams [--messages N] [--seconds N] [--only backlog|rates|failover|jetstream] [--flotilla FILE]
                         measures a backlog of N messages (default 10 million), durable groups on one and three
                         nodes, and JetStream
  integrations [--flotilla FILE]
                         measures a bridge, HTTP and PostgreSQL, and the memory while a target is away
  users [--flotilla FILE]
                         imports a million users into three nodes, exports them, and replaces a node
  pgo [--features LIST]  builds the working tree as a static, profile-guided binary for this machine, like `release`
  train [--flotilla FILE]
                         only runs the training loads of `pgo`
  release [--only archive,deb,image,chart] [--out FOLDER] [--compression 1..9] [--tag vVERSION]
          [--program FILE [--cross-program FILE]]
                         builds the last commit as a static archive, a Debian package and a container image, for this
                         machine and for aarch64; with --program, packages that binary instead
";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let done = if fuzz::is_compiling() {
        fuzz::compile(&args)
    } else {
        dispatch(&args)
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn dispatch(args: &[String]) -> anyhow::Result<()> {
    let (command, rest) = match args.split_first() {
        Some((command, rest)) => (command.as_str(), rest),
        None => ("help", &[][..]),
    };
    std::env::set_current_dir(step::root())?;
    match command {
        "test" => check::test(rest),
        "lint" => check::lint(),
        "fix" => check::fix(),
        "ci" => check::ci(),
        "full" => check::full(rest),
        "tools" => tools::run(rest),
        "crash" => loads::crash(rest),
        "hostile" => loads::hostile(rest),
        "budget" => loads::budget(rest),
        "storm" => match rest {
            [first, flags @ ..] if first == "--restart" => loads::restart_storm(flags),
            _ => measure::run(command, rest),
        },
        "simulate" => simulate::run(rest),
        "upgrade" => upgrade::run(rest),
        "fuzz" => fuzz::run(rest),
        "cluster" | "compare" | "fleet" | "growth" | "scale" | "streams" | "train" => {
            measure::run(command, rest)
        }
        "integrations" => loads::integrations(rest),
        "users" => loads::users(rest),
        "pgo" => release::pgo(rest),
        "release" => release::run(rest),
        "help" | "-h" | "--help" => {
            print!("{HELP}");
            Ok(())
        }
        unknown => anyhow::bail!("unknown command `{unknown}`\n\n{HELP}"),
    }
}
