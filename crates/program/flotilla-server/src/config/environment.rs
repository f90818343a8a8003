//! Settings from environment variables: `FLOTILLA__SECTION__KEY=value`,
//! `FLOTILLA__CLUSTER__TLS__KEY=value` for the section `[cluster.tls]`, and
//! `FLOTILLA__LISTENERS__NAME__KEY=value` for the listener with that name. Integrations have names
//! in the same way.

use std::collections::BTreeMap;

use super::Origin;
use super::draft::{Draft, Target};
use super::keys::{self, INTEGRATIONS, LISTENERS, STREAMS};

const PREFIX: &str = "FLOTILLA__";
/// Sets `cluster.machine`. Older versions ignore it, but refuse unknown variables with the prefix.
const MACHINE: &str = "FLOTILLA_MACHINE";
/// The prefix in lower case, without underscores.
const PROGRAM: &str = "flotilla";

/// Adds the settings of the environment, which take precedence over those of the file. Unrelated
/// variables are ignored. A variable that differs from a setting only in its underscores causes a
/// warning.
pub(super) fn apply(variables: impl IntoIterator<Item = (String, String)>, draft: &mut Draft) {
    // Sorted, so that new listeners have the same order at each start.
    let (variables, others): (BTreeMap<_, _>, BTreeMap<_, _>) = variables
        .into_iter()
        .partition(|(name, _)| name.starts_with(PREFIX));
    for name in others.keys() {
        if let Some(meant) = correct_name(name) {
            draft
                .warnings
                .push(format!("{name} has no effect: did you mean {meant}?"));
        }
    }
    if let Some(machine) = others.get(MACHINE) {
        let origin = Origin::Environment(MACHINE.to_owned());
        draft.set_text(Target::Section("cluster"), "machine", machine, origin);
    }
    for (name, value) in &variables {
        let origin = Origin::Environment(name.clone());
        let words = name[PREFIX.len()..].to_ascii_lowercase();
        let words: Vec<&str> = words.split("__").collect();
        let meant = correct_name(name).filter(|meant| *meant != name.to_ascii_uppercase());
        match (&words[..], meant) {
            ([LISTENERS, listener, key], _) => {
                let index = listener_index(listener, &origin, draft);
                draft.set_text(Target::Listener(index), key, value, origin);
            }
            ([INTEGRATIONS, name, key], _) => {
                let known = draft
                    .integrations
                    .keys()
                    .find(|known| known.replace('-', "_").eq_ignore_ascii_case(name));
                let name = known.map_or(*name, String::as_str).to_owned();
                draft.set_text(Target::Integration(&name), key, value, origin);
            }
            ([INTEGRATIONS, ..], _) => draft.mistake(
                origin,
                "",
                "unknown variable; write FLOTILLA__INTEGRATIONS__NAME__KEY",
            ),
            ([STREAMS, ..], _) => {
                let message = "cannot be set by a variable: write `[[streams]]` in the configuration file";
                draft.mistake(origin, STREAMS, message);
            }
            (_, Some(meant)) => {
                draft.mistake(origin, "", format!("unknown variable; did you mean {meant}?"));
            }
            ([section, key], None) if *section != LISTENERS => {
                draft.set_text(Target::Section(section), key, value, origin);
            }
            ([section, part, key], None) => {
                let section = format!("{section}.{part}");
                draft.set_text(Target::Section(&section), key, value, origin);
            }
            _ => draft.mistake(
                origin,
                "",
                "unknown variable; write FLOTILLA__SECTION__KEY or FLOTILLA__LISTENERS__NAME__KEY",
            ),
        }
    }
}

/// The correct name of a variable whose underscores may be wrong.
fn correct_name(name: &str) -> Option<String> {
    let letters = |text: &str| text.to_ascii_lowercase().replace(['_', '.'], "");
    let name = letters(name);
    let rest = name.strip_prefix(PROGRAM)?;
    keys::sections().iter().find_map(|section| {
        let of_section = rest.strip_prefix(&letters(section.name))?;
        let keys = section.keys.iter().filter(|key| match section.name {
            // The block's name precedes the key.
            LISTENERS | INTEGRATIONS => {
                of_section.len() > letters(key.name).len() && of_section.ends_with(&letters(key.name))
            }
            STREAMS => false,
            _ => of_section == letters(key.name),
        });
        let key = keys.max_by_key(|key| key.name.len())?;
        let block = if [LISTENERS, INTEGRATIONS].contains(&section.name) {
            "__NAME"
        } else {
            ""
        };
        let section = section.name.replace('.', "__");
        Some(format!("{PREFIX}{section}{block}__{}", key.name).to_ascii_uppercase())
    })
}

/// Finds a listener by its index in the file, counted from 0, or by its name.
fn listener_index(listener: &str, origin: &Origin, draft: &mut Draft) -> usize {
    match listener.parse::<usize>() {
        Ok(index) if index < draft.listeners.len() => index,
        _ => draft.listener_named(listener, origin),
    }
}
