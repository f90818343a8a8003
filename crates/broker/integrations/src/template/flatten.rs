//! Flattens a JSON object: `{"a": {"b": [7]}}` has the field `a_b_0`.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use super::elements;

/// Limits on the work for one payload. Each level is parsed again, and each name repeats those of
/// its parents.
const DEPTH_MAX: usize = 8;
const NAME_BYTES_MAX: usize = 256;
const FIELDS_MAX: usize = 1000;

type Fields<'a> = BTreeMap<String, &'a RawValue>;

/// The values in an object that are neither objects nor lists, by name.
pub(super) fn flatten(object: &str) -> Result<Fields<'_>, String> {
    let mut fields = Fields::new();
    for (name, value) in members(object)? {
        add(&mut fields, &name, value, 1)?;
    }
    Ok(fields)
}

fn members(object: &str) -> Result<Fields<'_>, String> {
    serde_json::from_str(object)
        .map_err(|error| format!("a placeholder without `FIELD=` needs a JSON object: {error}"))
}

fn add<'a>(fields: &mut Fields<'a>, name: &str, value: &'a RawValue, depth: usize) -> Result<(), String> {
    if depth > DEPTH_MAX || name.len() > NAME_BYTES_MAX || fields.len() >= FIELDS_MAX {
        return Err(format!(
            "the object exceeds {FIELDS_MAX} fields, {DEPTH_MAX} levels or {NAME_BYTES_MAX} bytes in a name: \
             name the fields in `body`"
        ));
    }
    let text = value.get();
    if text.starts_with('{') {
        for (key, inner) in members(text)? {
            add(fields, &format!("{name}_{key}"), inner, depth + 1)?;
        }
    } else if text.starts_with('[') {
        for (index, inner) in elements(text).into_iter().flatten().enumerate() {
            add(fields, &format!("{name}_{index}"), inner, depth + 1)?;
        }
    } else if fields.insert(name.to_owned(), value).is_some() {
        return Err(format!(
            "two fields are called {name:?}: name the fields in `body`"
        ));
    }
    Ok(())
}
