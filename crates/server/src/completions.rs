//! `flotilla completions`: shell completion scripts, generated from the definition of the command
//! line.

use std::fmt::Write as _;
use std::io::{self, Write as _};

use clap::CommandFactory;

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

pub(crate) fn print(shell: Shell) -> anyhow::Result<()> {
    let mut command = Arguments::command();
    command.build();
    let mut commands = Vec::new();
    collect(&command, "flotilla", &mut commands);
    let script = match shell {
        Shell::Bash => bash(&commands),
        // zsh can run bash completions.
        Shell::Zsh => format!("autoload -U +X bashcompinit && bashcompinit\n{}", bash(&commands)),
        Shell::Fish => fish(&commands),
    };
    match io::stdout().write_all(script.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(()),
    }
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

fn bash(commands: &[CommandCompletions]) -> String {
    let known: Vec<String> = commands
        .iter()
        .map(|command| format!("'{}'", command.words))
        .collect();
    let mut cases = String::new();
    for CommandCompletions { words, next, values } in commands {
        let next: Vec<&str> = next.iter().map(|(word, _)| word.as_str()).collect();
        // Writing to a String cannot fail.
        for (flag, choices) in values {
            let _ = writeln!(cases, "    '{words}:{flag}') words='{choices}' ;;");
        }
        let _ = writeln!(cases, "    '{words}:'*) words='{}' ;;", next.join(" "));
    }
    format!(
        "\
_flotilla() {{
  local place=flotilla words='' index
  for ((index = 1; index < COMP_CWORD; index++)); do
    case \"$place ${{COMP_WORDS[index]}}\" in
      {}) place=\"$place ${{COMP_WORDS[index]}}\" ;;
    esac
  done
  case \"$place:${{COMP_WORDS[COMP_CWORD-1]}}\" in
{cases}  esac
  COMPREPLY=($(compgen -W \"$words\" -- \"${{COMP_WORDS[COMP_CWORD]}}\"))
}}
complete -o default -F _flotilla flotilla
",
        known.join(" | ")
    )
}

fn fish(commands: &[CommandCompletions]) -> String {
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
    for CommandCompletions { words, next, values } in commands {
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
    fn short_flags_and_their_values_are_completed() {
        let mut command = Arguments::command();
        command.build();
        let mut commands = Vec::new();
        collect(&command, "flotilla", &mut commands);
        for (typed, expected) in [
            ("pu", "pub"),
            ("sub -C", "-C"),
            ("pub -r --caf", "--cafile"),
            ("pub --tls-version ''", "tlsv1.2 tlsv1.3"),
            ("pub -f ''", ""),
        ] {
            let script = format!(
                "{}COMP_WORDS=(flotilla {typed}); COMP_CWORD={}; _flotilla; echo \"${{COMPREPLY[@]}}\"",
                bash(&commands),
                typed.split(' ').count()
            );
            let output = std::process::Command::new("bash")
                .args(["-c", &script])
                .output()
                .unwrap();
            assert_eq!(String::from_utf8_lossy(&output.stdout), format!("{expected}\n"));
        }
        assert!(fish(&commands).contains("'__flotilla_place flotilla sub' -s C -r -d "));
    }
}
