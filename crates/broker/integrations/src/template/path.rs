//! Paths into JSON, such as `.sensors[0]."PM2.5"`.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

/// An empty path selects the whole value.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Path(Vec<Step>);

#[derive(Clone, PartialEq, Debug)]
enum Step {
    Key(String),
    Index(usize),
}

impl Path {
    pub(super) const WHOLE: Self = Self(Vec::new());

    pub(super) fn parse(mut text: &str) -> Option<Self> {
        let mut steps = Vec::new();
        while !text.is_empty() {
            let (step, rest) = parse_step(text)?;
            steps.push(step);
            text = rest;
        }
        Some(Self(steps))
    }

    /// Numbers keep their digits, since the part is never parsed.
    pub(super) fn find<'a>(&self, whole: &'a RawValue) -> Option<&'a RawValue> {
        find(&self.0, whole)
    }
}

fn parse_step(text: &str) -> Option<(Step, &str)> {
    for (opening, closing) in [(".\"", "\""), ("[\"", "\"]"), (".'", "'"), ("['", "']")] {
        if let Some(rest) = text.strip_prefix(opening) {
            let (key, rest) = rest.split_once(closing)?;
            return Some((Step::Key(key.to_owned()), rest));
        }
    }
    if let Some(rest) = text.strip_prefix('[') {
        let (index, rest) = rest.split_once(']')?;
        return Some((Step::Index(index.parse().ok()?), rest));
    }
    let rest = text.strip_prefix('.')?;
    let (key, rest) = rest.split_at(rest.find(['.', '[']).unwrap_or(rest.len()));
    (!key.is_empty()).then(|| (Step::Key(key.to_owned()), rest))
}

fn find<'a>(steps: &[Step], value: &'a RawValue) -> Option<&'a RawValue> {
    match steps {
        [] => Some(value),
        [Step::Index(index), rest @ ..] => find(rest, elements(value.get())?.get(*index)?),
        [Step::Key(_), ..] => {
            let object: BTreeMap<String, &RawValue> = serde_json::from_str(value.get()).ok()?;
            // Several steps may be one key with dots.
            let mut joined = String::new();
            for (place, step) in steps.iter().enumerate() {
                let Step::Key(key) = step else { break };
                joined += key;
                if let Some(found) = object
                    .get(&joined)
                    .and_then(|inner| find(&steps[place + 1..], inner))
                {
                    return Some(found);
                }
                joined.push('.');
            }
            None
        }
    }
}

/// The elements of a JSON list. `None`: the text is something else.
pub(crate) fn elements(text: &str) -> Option<Vec<&RawValue>> {
    serde_json::from_str(text).ok()
}
