//! `flotilla man`: one manual page for all commands, generated from the definition of the command
//! line.

use std::fmt::Write as _;

use clap::{Arg, Command};
use clap_mangen::roff::{Inline, Roff, bold, italic, roman};

const DESCRIPTION: &str = "Flotilla is a broker for MQTT 3.1, 3.1.1 and 5.0 that runs as one node or as \
    a cluster. The same program starts a node, controls a running cluster, and is an MQTT client.";

/// Sections after the commands, each a list of terms with their meaning.
const LISTS: [(&str, &[(&str, &str)]); 4] = [
    (
        "EXIT STATUS",
        &[
            ("0", "Success."),
            ("1", "The command failed."),
            ("2", "The command line or the configuration is wrong."),
            ("3", "A check found a problem in the cluster."),
            ("4", "The node, client, topic or other object does not exist."),
            ("5", "A token, password or permission is missing or wrong."),
            ("27", "The time limit of `sub -W` has passed."),
            ("101", "A panic, which is a bug in Flotilla."),
            ("130", "`pub` or `sub` was interrupted before it had finished."),
        ],
    ),
    (
        "ENVIRONMENT",
        &[(
            "FLOTILLA__SECTION__KEY",
            "Sets a configuration key. Flags take precedence over variables, and variables over the file. \
         Other variables are listed with their options.",
        )],
    ),
    (
        "FILES",
        &[
            (
                "./flotilla.toml, /etc/flotilla/flotilla.toml",
                "The configuration. `flotilla check-config --reference` describes all keys.",
            ),
            ("./flotilla-data", "The default directory for the data of a node."),
        ],
    ),
    (
        "EXAMPLES",
        &[
            ("flotilla start", "Run a node on this machine."),
            (
                "flotilla sub -t 'house/#' -v",
                "Print messages with their topics.",
            ),
            ("flotilla pub -t house/door -m open -q 1", "Publish a message."),
            ("flotilla ctl overview", "Show the state of the cluster."),
        ],
    ),
];

pub(crate) fn page(program: Command) -> String {
    let mut program = program.disable_help_subcommand(true);
    program.build();
    let source = format!("flotilla {}", env!("CARGO_PKG_VERSION"));
    let mut page = Roff::new();
    // The date is empty, so that builds are reproducible.
    page.control("TH", ["FLOTILLA", "1", "\"\"", &source, "User Commands"]);
    page.control("nh", []).control("ad", ["l"]);
    page.control("SH", ["NAME"])
        .text([roman("flotilla - a clustered MQTT broker")]);
    page.control("SH", ["SYNOPSIS"])
        .text([bold("flotilla "), italic("COMMAND"), roman(" [OPTIONS]")]);
    page.control("SH", ["DESCRIPTION"]).text([roman(DESCRIPTION)]);
    page.control("SH", ["OPTIONS"]);
    for argument in program.get_arguments() {
        describe_argument(&mut page, argument);
    }
    page.control("SH", ["COMMANDS"]);
    describe_subcommands(&mut page, &program, "flotilla");
    for (title, entries) in LISTS {
        page.control("SH", [title]);
        for (term, meaning) in entries {
            page.control("TP", [])
                .text([bold(*term)])
                .text(with_bold_code(meaning));
        }
    }
    to_ascii(&page.render())
}

fn describe_subcommands(page: &mut Roff, parent: &Command, parent_name: &str) {
    for command in parent.get_subcommands().filter(|command| !command.is_hide_set()) {
        let name = format!("{parent_name} {}", command.get_name());
        page.control("SS", [name.replace('-', "\\-").as_str()]);
        let usage = command.clone().render_usage().to_string();
        describe(page, usage.trim_start_matches("Usage: "), "PP");
        if let Some(about) = command.get_long_about().or(command.get_about()) {
            describe(page.control("PP", []), &about.to_string(), "PP");
        }
        for argument in command.get_arguments() {
            let is_inherited = argument.is_global_set()
                && parent
                    .get_arguments()
                    .any(|other| other.get_id() == argument.get_id());
            if !is_inherited && !argument.is_hide_set() && argument.get_id() != "help" {
                describe_argument(page, argument);
            }
        }
        if let Some(more) = command.get_after_long_help().or(command.get_after_help()) {
            describe(page.control("PP", []), &more.to_string(), "PP");
        }
        describe_subcommands(page, command, &name);
    }
}

fn describe_argument(page: &mut Roff, argument: &Arg) {
    let term = match argument.get_short().zip(argument.get_long()) {
        Some((short, _)) => format!("-{short}, {argument}"),
        None => argument.to_string(),
    };
    let help = argument.get_long_help().or(argument.get_help());
    let mut text = help.map_or_else(String::new, |help| {
        format!("{}.", help.to_string().trim_end_matches('.'))
    });
    // Writing to a String cannot fail.
    if argument.get_action().takes_values() {
        let values = argument.get_possible_values();
        let values: Vec<_> = values
            .iter()
            .filter(|value| !value.is_hide_set())
            .map(|value| value.get_name())
            .collect();
        if !values.is_empty() {
            let _ = write!(text, " Values: `{}`.", values.join("`, `"));
        }
        if let [default] = argument.get_default_values()
            && !default.is_empty()
        {
            let _ = write!(text, " Default: `{}`.", default.display());
        }
    }
    if let Some(variable) = argument.get_env() {
        let _ = write!(text, " Environment: `{}`.", variable.display());
    }
    describe(page.control("TP", []).text([bold(term)]), &text, "IP");
}

/// Adds a help text with its line breaks. `separator` is the macro between its paragraphs.
fn describe(page: &mut Roff, text: &str, separator: &str) {
    for (index, paragraph) in text.trim().split("\n\n").enumerate() {
        if index > 0 {
            page.control(separator, []);
        }
        for (index, line) in paragraph.lines().enumerate() {
            if index > 0 {
                page.control("br", []);
            }
            page.text(with_bold_code(line.trim()));
        }
    }
}

fn with_bold_code(line: &str) -> Vec<Inline> {
    let parts = line.split('`').enumerate().filter(|(_, part)| !part.is_empty());
    parts
        .map(|(index, part)| if index % 2 == 1 { bold(part) } else { roman(part) })
        .collect()
}

/// Writes characters outside ASCII as escapes, since troff does not read UTF-8.
fn to_ascii(page: &str) -> String {
    let escaped = |character: char| {
        if character.is_ascii() {
            character.to_string()
        } else {
            format!("\\[u{:04X}]", u32::from(character))
        }
    };
    page.chars().map(escaped).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_described(page: &str, parent: &Command, parent_name: &str) {
        for command in parent.get_subcommands().filter(|command| !command.is_hide_set()) {
            let name = format!("{parent_name} {}", command.get_name());
            let (_, rest) = page.split_once(&format!(".SS \"{name}\"\n")).expect(&name);
            let section = rest.split("\n.S").next().unwrap();
            let visible = command.get_arguments().filter(|flag| !flag.is_hide_set());
            for flag in visible.filter_map(Arg::get_long).filter(|flag| *flag != "help") {
                assert!(section.contains(&format!("--{flag}")), "{name} --{flag}");
            }
            assert_described(page, command, &name);
        }
    }

    #[test]
    fn page_has_every_command_with_its_flags() {
        let page = page(crate::command()).replace("\\-", "-");
        assert_eq!(page.matches("\n.TH ").count(), 1);
        assert_described(&page, &crate::command(), "flotilla");
    }

    #[test]
    fn help_texts_do_not_become_roff_requests() {
        let page = page(Command::new("flotilla").subcommand(Command::new("x").about(".so a\\b …")));
        assert!(page.contains("\n\\&.so a\\\\b \\[u2026]\n"), "{page}");
    }
}
