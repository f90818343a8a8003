//! `flotilla completions`: shell completion scripts, generated from the definition of the command
//! line.

use std::fmt::Write as _;

use clap::CommandFactory;
use clap_complete::aot::{Bash, Zsh, generate};

use crate::arguments::{Arguments, Shell};

/// The completions of one command.
struct CommandCompletions {
    /// The command with its parents, such as `flotilla ctl clients`.
    words: String,
    /// Subcommands, flags and values, each with its help text.
    next: Vec<(String, String)>,
    /// Flags that take a value, each with its choices. Without choices, the shell offers files.
    values: Vec<(String, String)>,
}

pub(crate) fn script(shell: Shell) -> Vec<u8> {
    let mut command = Arguments::command();
    let mut script = Vec::new();
    match shell {
        Shell::Bash => generate(Bash, &mut command, "flotilla", &mut script),
        Shell::Zsh => generate(Zsh, &mut command, "flotilla", &mut script),
        Shell::Fish => script = fish(command).into_bytes(),
    }
    script
}

fn collect(command: &clap::Command, words: &str, commands: &mut Vec<CommandCompletions>) {
    let mut next = Vec::new();
    for inner in command
        .get_subcommands()
        .filter(|inner| inner.get_name() != "help" && !inner.is_hide_set())
    {
        next.push((inner.get_name().to_owned(), first_line(inner.get_about())));
        collect(inner, &format!("{words} {}", inner.get_name()), commands);
    }
    let mut values = Vec::new();
    for flag in command.get_arguments().filter(|flag| !flag.is_hide_set()) {
        let choices = flag.get_possible_values();
        let long = flag
            .get_long_and_visible_aliases()
            .into_iter()
            .flatten()
            .map(|long| format!("--{long}"));
        for name in long.chain(flag.get_short().map(|short| format!("-{short}"))) {
            if flag.get_action().takes_values() {
                let names: Vec<_> = choices.iter().map(|choice| choice.get_name()).collect();
                values.push((name.clone(), names.join(" ")));
            }
            next.push((name, first_line(flag.get_help())));
        }
        if flag.is_positional() {
            next.extend(
                choices
                    .iter()
                    .map(|value| (value.get_name().to_owned(), first_line(value.get_help()))),
            );
        }
    }
    commands.push(CommandCompletions {
        words: words.to_owned(),
        next,
        values,
    });
}

fn first_line(text: Option<&clap::builder::StyledStr>) -> String {
    let text = text.map(ToString::to_string).unwrap_or_default();
    let sentence = text.lines().next().unwrap_or("").split(". ").next().unwrap_or("");
    sentence.replace(['\'', '\\', '`'], "")
}

/// The script of `clap_complete` lacks the flags of commands on the third level, such as `ctl users
/// add`.
fn fish(mut program: clap::Command) -> String {
    program.build();
    let mut commands = Vec::new();
    collect(&program, "flotilla", &mut commands);
    let known: Vec<String> = commands
        .iter()
        .map(|command| format!("'{}'", command.words))
        .collect();
    let mut script = format!(
        "\
function __flotilla_place
  set -l place flotilla
  for word in (commandline -opc)[2..]
    contains -- \"$place $word\" {}; and set place \"$place $word\"
  end
  test \"$place\" = \"$argv\"
end
complete -c flotilla -e
",
        known.join(" ")
    );
    for CommandCompletions { words, next, values } in &commands {
        for (word, help) in next {
            let condition = format!("-n '__flotilla_place {words}'");
            let value = match values.iter().find(|(flag, _)| flag == word) {
                Some((_, choices)) if choices.is_empty() => " -r".to_owned(),
                Some((_, choices)) => format!(" -x -a '{choices}'"),
                None => String::new(),
            };
            let kind = if word.starts_with("--") { "-l" } else { "-s" };
            let _ = match word.strip_prefix("--").or(word.strip_prefix('-')) {
                Some(flag) => writeln!(
                    script,
                    "complete -c flotilla {condition} {kind} {flag}{value} -d '{help}'"
                ),
                None => writeln!(
                    script,
                    "complete -c flotilla -f {condition} -a {word} -d '{help}'"
                ),
            };
        }
    }
    script
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fish_completes_short_flags_and_commands_on_every_level() {
        let script = fish(Arguments::command());
        assert!(script.contains("'__flotilla_place flotilla sub' -s C -r -d "));
        assert!(script.contains("'__flotilla_place flotilla ctl users add' -l group "));
    }
}
