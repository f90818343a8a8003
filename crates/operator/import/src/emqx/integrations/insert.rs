//! Parses the `INSERT` of an action for PostgreSQL into a table and its columns.

use std::collections::BTreeMap;

use super::select::is_path;

/// The statement of an action that has none.
pub(super) const DEFAULT: &str = "insert into t_mqtt_msg(msgid, topic, qos, payload, arrived) \
    values (${id}, ${topic}, ${qos}, ${payload}, TO_TIMESTAMP((${timestamp} :: bigint)/1000))";
/// Casts that can be dropped, because each value is cast to the type of its column.
const CASTS: [&str; 9] = [
    "bigint", "int", "integer", "float", "numeric", "text", "json", "jsonb", "uuid",
];

/// The value of a column.
pub(super) enum ColumnValue<'a> {
    /// A constant, or a placeholder of EMQX.
    Template(&'a str),
    Now,
}

/// The table and the columns. `None`: the statement does more than insert plain values.
pub(super) fn parse(sql: &str) -> Option<(String, BTreeMap<String, ColumnValue<'_>>)> {
    let (table, rest) = after_word(after_word(sql, "insert")?, "into")?.split_once('(')?;
    let (names, rest) = rest.split_once(')')?;
    let values = after_word(rest, "values")?.trim_end_matches(';').trim();
    let values = values.strip_prefix('(')?.strip_suffix(')')?;
    if names.split(',').count() != values.split(',').count() {
        return None;
    }
    let mut columns = BTreeMap::new();
    for (name, text) in names.split(',').zip(values.split(',')) {
        columns.insert(identifier(name)?, value(text.trim())?);
    }
    let table: Option<Vec<String>> = table.split('.').map(identifier).collect();
    Some((table?.join("."), columns))
}

fn after_word<'a>(text: &'a str, word: &str) -> Option<&'a str> {
    let (first, rest) = text.trim().split_at_checked(word.len())?;
    first.eq_ignore_ascii_case(word).then_some(rest)
}

/// A name as PostgreSQL stores it: in lower case, unless it is quoted.
fn identifier(text: &str) -> Option<String> {
    let text = text.trim();
    let name = match text.strip_prefix('"') {
        Some(rest) => rest.strip_suffix('"')?.to_owned(),
        None => text.to_ascii_lowercase(),
    };
    is_path(&name).then_some(name)
}

fn value(text: &str) -> Option<ColumnValue<'_>> {
    let Some(start) = text.find("${") else {
        if ["now", "current_timestamp"].contains(&bare(text).as_str()) {
            return Some(ColumnValue::Now);
        }
        if text.parse::<f64>().is_ok() {
            return Some(ColumnValue::Template(text));
        }
        let constant = text.strip_prefix('\'')?.strip_suffix('\'')?;
        return (!constant.contains('\'')).then_some(ColumnValue::Template(constant));
    };
    let end = start + text[start..].find('}')? + 1;
    let after = bare(&text[end..]);
    let cast = match (bare(&text[..start]).as_str(), after.split_once('/')) {
        ("" | "to_timestamp", None) => after.as_str(),
        // A time column takes a Unix time in any unit.
        ("to_timestamp", Some((cast, "1000" | "1000.0"))) => cast,
        _ => return None,
    };
    let is_plain = cast.is_empty() || CASTS.contains(&cast.strip_prefix("::")?);
    is_plain.then_some(ColumnValue::Template(&text[start..end]))
}

/// SQL in lower case, without blanks and parentheses.
fn bare(text: &str) -> String {
    text.to_ascii_lowercase()
        .replace(|sign: char| sign.is_whitespace() || "()".contains(sign), "")
}
