//! Which tests run in which part of the checks, and how they share the machine.
//!
//! A pattern matches the beginning of a test's full name, and `*` stands for any text.

use std::ffi::OsStr;
use std::process::Command;

use crate::step;

/// A part of the checks. A test belongs to the last part with a pattern for it, so that a new test
/// always runs somewhere.
pub(crate) struct Part {
    pub(crate) name: &'static str,
    /// Names in `test_tools::catalog`, separated by spaces.
    tools: &'static str,
    /// Features of the build.
    pub(crate) features: &'static [&'static str],
    pub(crate) tests: &'static [&'static str],
    pub(crate) repeats: &'static [Repeat],
    pub(crate) kind: PartKind,
}

/// The way in which a part runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PartKind {
    Tests,
    /// The tests get the program and the commit of the last release, and also run if ignored.
    Upgrade,
    /// The repeated tests get the program for aarch64 in an emulator, and also run if ignored.
    Emulation,
    /// It runs the measurement of its name instead of tests, with these arguments.
    Measurement(&'static [&'static str]),
    /// It runs the fuzzer instead of tests.
    Fuzz,
}

/// Tests that run once more, with other settings.
pub(crate) struct Repeat {
    /// Added to the name of the suite.
    pub(crate) title: &'static str,
    pub(crate) tests: &'static [&'static str],
    pub(crate) except: &'static [&'static str],
    pub(crate) env: &'static [(&'static str, &'static str)],
    /// Replaces the usual load of the tests.
    pub(crate) load: Option<Load>,
}

const EMPTY: Part = Part {
    name: "",
    tools: "",
    features: &[],
    tests: &[],
    repeats: &[],
    kind: PartKind::Tests,
};

/// The title of the repetition that runs in an emulator.
pub(crate) const ON_AARCH64: &str = "on aarch64";

const BROKEN_VARIANTS: &str = "tests/simulation::*_caught";

/// The tests that run an older program beside this one.
pub(crate) const UPGRADES: &[&str] = &[
    "tests/upgrade::*one_by_one",
    "tests/upgrade::queries::",
    "tests/upgrade::configured::backups_",
];

/// The tests of plain `cargo test`: those of the default members in `Cargo.toml`.
static TEST: Part = Part {
    name: "test",
    tests: &[
        "crates/",
        "tests/conformance::",
        "tests/crash::",
        "tests/interface::",
    ],
    ..EMPTY
};

/// The tests of `cargo xtask ci`: all that no other part names.
pub(crate) static CI: Part = Part {
    name: "ci",
    tools: "cargo-deny pkg-config libssl ip ps openssl strace mbedtls haproxy nginx nginx-stream stunnel \
            mosquitto mosquitto_pub mosquitto-recent paho paho-1.6 node mqttjs postgresql pgbouncer \
            helm kubernetes-validate readme-generator prometheus promtool actionlint eslint tsc iptables curl",
    tests: &[""],
    repeats: &[Repeat {
        title: "on five nodes",
        tests: &["tests/conformance::"],
        // These start their own broker. In a cluster they would test nothing new.
        except: &["tests/conformance::restart::"],
        env: &[("FLOTILLA_CONFORMANCE_NODES", "5")],
        load: None,
    }],
    ..EMPTY
};

/// The parts of `cargo xtask full`.
pub(crate) static FULL: [Part; 16] = [
    Part {
        name: "long",
        tools: "mkfs.btrfs",
        tests: &[
            "tests/cluster::changed_settings::",
            "tests/cluster::full_disk::",
            "tests/cluster::moved::",
            "tests/cluster::overflow::a_",
            "tests/cluster::recover::",
            "tests/cluster::room::",
            "tests/cluster::shared_disk::a_log_",
            "tests/cluster::shared_disk::a_quota_",
            "tests/cluster::sick::",
            "tests/cluster::snapshots::",
            "tests/cluster::wiped::",
            "tests/integrations::drill::",
            "tests/simulation::everything::elections_",
            "tests/simulation::everything::power_failures_",
            "tests/simulation::everything::the_others_serve_",
            "tests/simulation::procedures::",
            "tests/simulation::room::",
            "tests/simulation::storm::",
            "tests/simulation::streams::",
        ],
        ..EMPTY
    },
    Part {
        name: "variants",
        tests: &[BROKEN_VARIANTS],
        ..EMPTY
    },
    Part {
        name: "seeds",
        repeats: &[
            Repeat {
                title: "with further seeds",
                tests: &["tests/simulation::"],
                except: &[BROKEN_VARIANTS],
                env: &[("SIMULATION_FIRST", "4"), ("SIMULATION_SEEDS", "4")],
                load: None,
            },
            Repeat {
                title: "with another seed",
                // The name of a test does not show whether it is a property test.
                tests: &["crates/"],
                except: &[],
                env: &[("PROPTEST_RNG_SEED", "2")],
                load: None,
            },
        ],
        ..EMPTY
    },
    Part {
        name: "five-nodes",
        tools: "oauth2-proxy chromium nginx haproxy postgresql",
        repeats: &[Repeat {
            title: "on five nodes",
            tests: &["tests/access::", "tests/operator::"],
            // The guide starts its own broker.
            except: &["tests/operator::customer_app::"],
            env: &[("FLOTILLA_BROKER_NODES", "5")],
            load: Some(Load::Cluster),
        }],
        ..EMPTY
    },
    Part {
        name: "upgrade",
        tests: UPGRADES,
        kind: PartKind::Upgrade,
        ..EMPTY
    },
    Part {
        name: "kubernetes",
        tools: "helm kubernetes containerd cni-plugins iptables ip openssl",
        tests: &[
            "tests/deploy::kubernetes::*::",
            "tests/deploy::kubernetes::the_chart_",
        ],
        kind: PartKind::Upgrade,
        ..EMPTY
    },
    Part {
        name: "kafka",
        tools: "c++ cmake pkg-config libssl kcat ip openssl javac apache-kafka",
        features: KAFKA,
        tests: &[
            "tests/integrations::kafka::",
            "tests/clients::manual::kafka_",
            "crates/broker/integrations::kafka::",
        ],
        ..EMPTY
    },
    Part {
        name: "servers",
        tools: "mosquitto_pub node node-red curl clickhouse-server influxd victoria-metrics",
        tests: &["tests/clients::node_red::", "tests/clients::manual::time_series_"],
        ..EMPTY
    },
    Part {
        name: "libraries",
        tools: "haproxy mosquitto_pub mosquitto-recent paho mypy ruff node mqttjs tsc javac java-clients go \
                paho-go",
        tests: &["tests/clients::fleet::libraries::"],
        ..EMPTY
    },
    Part {
        name: "packages",
        tools: "dpkg ip ps mosquitto_pub systemd-analyze dockerd docker-compose hadolint helm checkov \
                openapi-spec-validator mmdebstrap qemu-system-x86_64 qemu-aarch64 aarch64-libc",
        repeats: &[Repeat {
            title: ON_AARCH64,
            tests: &["tests/conformance::", "tests/crash::"],
            except: &[],
            env: &[],
            load: None,
        }],
        kind: PartKind::Emulation,
        tests: &[
            "tests/deploy::packages::",
            "tests/deploy::power_cuts::",
            "tests/deploy::image::",
            "tests/deploy::around::hadolint_",
            "tests/deploy::around::compose_accepts_",
            "tests/deploy::around::systemd_accepts_",
            "tests/deploy::around::*valid_openapi",
            "tests/deploy::chart::checkov_",
        ],
        ..EMPTY
    },
    Part {
        name: "browser",
        tools: "oauth2-proxy chromium nginx haproxy postgresql c++ cmake pkg-config libssl kcat \
                node mqttjs openssl",
        features: KAFKA,
        tests: &[
            "tests/operator::dashboard::",
            "tests/operator::customer_app::*_in_a_browser",
        ],
        ..EMPTY
    },
    Part {
        name: "hostile",
        tests: &["tests/hostile::"],
        ..EMPTY
    },
    Part {
        name: "year",
        tests: &["tests/integrations::years::whole_year::"],
        ..EMPTY
    },
    Part {
        name: "field",
        kind: PartKind::Measurement(&[]),
        ..EMPTY
    },
    Part {
        name: "fleet",
        kind: PartKind::Measurement(&["--devices", "100000"]),
        ..EMPTY
    },
    Part {
        name: "fuzz",
        tools: "c++",
        kind: PartKind::Fuzz,
        ..EMPTY
    },
];

/// The features that give the broker and its tests the target `kafka`.
pub(crate) const KAFKA: &[&str] = &["integration-tests/kafka", "clients/kafka", "operator/kafka"];

/// How a test uses the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Load {
    /// All tests of the executable share a process and its broker. No cluster runs beside it. Only
    /// one executable may have this load.
    SharedBroker,
    /// It runs several nodes. If too many run at once, they declare each other down.
    Cluster,
    /// It mostly waits for one broker, or is short.
    Light,
    /// It does not depend on real time, and so can run with the lowest priority.
    Background,
}

/// The load of tests. The first pattern counts, and all other tests are light.
const LOADS: &[(&str, Load)] = &[
    ("tests/simulation::", Load::Background),
    ("tests/conformance::", Load::SharedBroker),
    ("tests/access::secrets_between_nodes::", Load::Cluster),
    ("tests/clients::fleet::", Load::Cluster),
    ("tests/cluster::", Load::Cluster),
    ("tests/crash::", Load::Cluster),
    ("tests/deploy::kubernetes::", Load::Cluster),
    ("tests/deploy::machines::", Load::Cluster),
    ("tests/deploy::power_cuts::", Load::Cluster),
    ("tests/hostile::", Load::Cluster),
    ("tests/integrations::*_the_story", Load::Cluster),
    ("tests/integrations::kafka::", Load::Cluster),
    ("tests/integrations::operations::", Load::Cluster),
    ("tests/integrations::years::", Load::Cluster),
    // These wait for wills and timers most of the time.
    ("tests/upgrade::data::", Load::Light),
    ("tests/upgrade::", Load::Cluster),
    ("tests/operator::dashboard::", Load::Cluster),
    ("tests/operator::*_in_a_browser", Load::Cluster),
    ("tests/operator::*_nodes::", Load::Cluster),
    ("tests/operator::drain::", Load::Cluster),
    ("tests/operator::replies::many_requests_", Load::Cluster),
    ("tests/operator::tenants::a_tenant_waits_", Load::Cluster),
];

impl Load {
    /// The load of the test with this full name.
    pub(crate) fn of(test: &str) -> Self {
        let found = LOADS.iter().find(|(pattern, _)| matches(pattern, test));
        found.map_or(Self::Light, |(_, load)| *load)
    }

    /// The number of its tests that run at the same time.
    pub(crate) fn tests_at_once(self) -> usize {
        match self {
            Self::SharedBroker | Self::Light => 2 * step::cores(),
            Self::Cluster | Self::Background => step::cores(),
        }
    }

    /// The name of its tests in the output.
    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::SharedBroker => "tests with a shared broker",
            Self::Cluster => "tests with a cluster",
            Self::Light => "light tests",
            Self::Background => "simulations",
        }
    }

    /// The command that runs a program with the priority of this load.
    pub(crate) fn command(self, program: impl AsRef<OsStr>) -> Command {
        if self != Self::Background {
            return Command::new(program);
        }
        let mut command = Command::new("nice");
        command.args(["-n", "19"]).arg(program);
        command
    }
}

impl Part {
    /// Whether it runs or repeats the test with this full name.
    pub(crate) fn runs(&self, test: &str) -> bool {
        part_of(test) == self.name || self.repeats.iter().any(|repeat| repeat.has(test))
    }

    /// The tools that its tests need.
    pub(crate) fn tool_names(&self) -> Vec<&'static str> {
        self.tools.split_whitespace().collect()
    }
}

impl Repeat {
    /// Whether it repeats the test with this full name.
    pub(crate) fn has(&self, test: &str) -> bool {
        matches_any(self.tests, test) && !matches_any(self.except, test)
    }
}

fn parts() -> impl DoubleEndedIterator<Item = &'static Part> {
    [&CI, &TEST].into_iter().chain(&FULL)
}

/// The name of the part of the test with this full name.
pub(crate) fn part_of(test: &str) -> &'static str {
    let found = parts().rfind(|part| matches_any(part.tests, test));
    found.unwrap_or(&CI).name
}

/// Whether `cargo test` runs the tests of the package in this folder.
pub(crate) fn is_default_member(folder: &str) -> bool {
    matches_any(TEST.tests, &format!("{folder}::"))
}

fn matches_any(patterns: &[&str], test: &str) -> bool {
    patterns.iter().any(|pattern| matches(pattern, test))
}

/// Whether a pattern matches the test with this full name.
pub(crate) fn matches(pattern: &str, test: &str) -> bool {
    let mut pieces = pattern.split('*');
    let Some(rest) = test.strip_prefix(pieces.next().unwrap_or_default()) else {
        return false;
    };
    pieces
        .try_fold(rest, |rest, piece| Some(rest.split_once(piece)?.1))
        .is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_belongs_to_the_last_part_that_names_it() {
        assert_eq!(part_of("crates/new::a"), "test");
        assert_eq!(part_of("tests/new::a"), "ci");
        assert_eq!(part_of("tests/deploy::chart::a"), "ci");
        assert_eq!(part_of("tests/deploy::packages::a"), "packages");
        assert_eq!(part_of("tests/deploy::kubernetes::a"), "ci");
        assert_eq!(part_of("tests/deploy::kubernetes::scaling::a"), "kubernetes");
        assert_eq!(part_of("tests/simulation::new::a_is_caught"), "variants");
    }

    #[test]
    fn the_pieces_of_a_pattern_match_in_their_order() {
        assert!(matches("*b*d", "abcde"));
        assert!(!matches("*d*b", "abcde"));
        assert!(!matches("b*d", "abcde"));
    }

    /// Otherwise `ci` would leave out tests that `cargo test` does not run.
    #[test]
    fn the_first_part_has_the_default_members() -> anyhow::Result<()> {
        let metadata = step::metadata()?;
        let defaults = metadata["workspace_default_members"].as_array().unwrap();
        for package in metadata["packages"].as_array().unwrap() {
            let manifest = std::path::Path::new(package["manifest_path"].as_str().unwrap());
            let folder = manifest.parent().unwrap().strip_prefix(step::root())?;
            let is_listed = is_default_member(folder.to_str().unwrap());
            assert_eq!(is_listed, defaults.contains(&package["id"]), "{folder:?}");
        }
        Ok(())
    }

    #[test]
    fn all_tools_are_in_the_catalog() {
        for name in parts().flat_map(Part::tool_names) {
            assert_eq!(test_tools::catalog::known(name).name, name);
        }
    }

    #[test]
    fn the_workflow_runs_every_part_of_the_full_suite() {
        let workflow = include_str!("../../../.github/workflows/full.yml");
        let names: Vec<&str> = FULL.iter().map(|part| part.name).collect();
        assert!(workflow.contains(&format!("part: [{}]", names.join(", "))));
    }
}
