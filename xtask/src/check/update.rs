//! `cargo xtask update`: writes all generated files.
//!
//! A test compares each of them with its source, and writes it instead if `FLOTILLA_UPDATE` is set.

use anyhow::Result;

use super::{Run, build};
use crate::tools;

/// The names of these tests. Each stage reads files that the earlier ones write.
const STAGES: [&[&str]; 3] = [
    &["tests/tidy::generated::"],
    &[
        "every_message_is_known_with_all_its_fields",
        "documented_reference_is_up_to_date",
        "every_metric_is_documented",
        "the_files_in_deploy_are_those_of_this_task",
        "the_schema_has_the_configuration_keys_of_the_broker",
        "the_chart_knows_which_settings_the_broker_reloads",
        "the_chart_holds_copies_of_the_rules_and_of_the_dashboard",
    ],
    &[
        "the_chart_renders_the_expected_objects",
        "the_table_in_the_readme_matches_the_values",
        "tests/interface::*_stay",
    ],
];

/// Runs the stages, up to the first that fails.
pub(crate) fn update() -> Result<()> {
    tools::install(&["helm", "readme-generator"])?;
    for names in STAGES {
        let build = build::named(names)?;
        let mut run = Run::default();
        for job in run.add(&build, &build.tests, None, false)? {
            job.command.env("FLOTILLA_UPDATE", "1");
        }
        run.start(true)?;
    }
    Ok(())
}
