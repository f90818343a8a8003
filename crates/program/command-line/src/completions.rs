//! `flotilla completions`: shell completion scripts, generated from the definition of the command
//! line.

use clap::builder::StyledStr;
use clap::{Arg, Command, CommandFactory};
use clap_complete::aot::{Bash, Zsh, generate};

use crate::arguments::{Arguments, Shell};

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

/// Writes the completions of a command and its subcommands. `words` is the command with its
/// parents, such as `flotilla ctl clients`. Adds it in quotes to `places`.
fn complete(command: &Command, words: &str, places: &mut Vec<String>) -> String {
    let condition = format!("-n '__flotilla_place {words}'");
    let word_line = |word: &str, help: Option<&StyledStr>| {
        let help = first_line(help);
        format!("complete -c flotilla -f {condition} -a {word} -d '{help}'\n")
    };
    let mut inner_lines = String::new();
    let mut lines = String::new();
    for inner in command.get_subcommands() {
        let name = inner.get_name();
        if name != "help" && !inner.is_hide_set() {
            lines += &word_line(name, inner.get_about());
            inner_lines += &complete(inner, &format!("{words} {name}"), places);
        }
    }
    for flag in command.get_arguments().filter(|flag| !flag.is_hide_set()) {
        let value = value_options(flag);
        let help = first_line(flag.get_help());
        let long = flag.get_long_and_visible_aliases().unwrap_or_default();
        let long = long.iter().map(|long| format!("-l {long}"));
        for name in long.chain(flag.get_short().map(|short| format!("-s {short}"))) {
            lines += &format!("complete -c flotilla {condition} {name}{value} -d '{help}'\n");
        }
        if flag.is_positional() {
            for choice in flag.get_possible_values() {
                lines += &word_line(choice.get_name(), choice.get_help());
            }
        }
    }
    places.push(format!("'{words}'"));
    inner_lines + &lines
}

/// The options of `complete` for the value of a flag. Without choices, the shell offers files.
fn value_options(flag: &Arg) -> String {
    let choices = flag.get_possible_values();
    let names: Vec<_> = choices.iter().map(|choice| choice.get_name()).collect();
    match (flag.get_action().takes_values(), names.is_empty()) {
        (false, _) => String::new(),
        (true, true) => " -r".to_owned(),
        (true, false) => format!(" -x -a '{}'", names.join(" ")),
    }
}

fn first_line(text: Option<&StyledStr>) -> String {
    let text = text.map(ToString::to_string).unwrap_or_default();
    let sentence = text.lines().next().unwrap_or("").split(". ").next().unwrap_or("");
    sentence.replace(['\'', '\\', '`'], "")
}

/// The script of `clap_complete` lacks the flags of commands on the third level, such as `ctl users
/// add`.
fn fish(mut program: Command) -> String {
    program.build();
    let mut places = Vec::new();
    let lines = complete(&program, "flotilla", &mut places);
    format!(
        "\
function __flotilla_place
  set -l place flotilla
  for word in (commandline -opc)[2..]
    contains -- \"$place $word\" {}; and set place \"$place $word\"
  end
  test \"$place\" = \"$argv\"
end
complete -c flotilla -e
{lines}",
        places.join(" ")
    )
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
