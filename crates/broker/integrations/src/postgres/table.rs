//! The table of an integration, and the values for its columns.

use config::{Integration, OnConflict};
use tokio_postgres::Client;

use super::errors::failure_of;
use super::schema::Schema;
use super::statements::Statements;
use super::value::ColumnValue;
use crate::definition::{Mistake, mistake};
use crate::failure::{Failure, Kind};
use crate::message::Message;
use crate::template::{Each, unescaped};

/// The name, type and value of each column of the default table. The key has the time, since that
/// of a hypertable must.
const DEFAULT_COLUMNS: [(&str, &str, &str); 9] = [
    ("id", "uuid NOT NULL", "${id}"),
    ("time", "timestamptz NOT NULL", "${time}"),
    ("topic", "text NOT NULL", "${topic}"),
    ("client", "text NOT NULL", "${client}"),
    ("username", "text", "${user}"),
    ("qos", "smallint NOT NULL", "${qos}"),
    ("retain", "boolean NOT NULL", "${retain}"),
    ("payload", "bytea NOT NULL", "${payload}"),
    ("properties", "jsonb", "${properties}"),
];

pub(super) struct Table {
    /// The name, quoted for SQL.
    pub(super) name: String,
    pub(super) columns: Vec<(String, ColumnValue)>,
    pub(super) each: Each,
    pub(super) on_conflict: OnConflict,
    pub(super) partial_updates: bool,
    may_create: bool,
}

pub(super) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

impl Table {
    pub(super) fn of(entry: &Integration) -> Result<Self, Mistake> {
        let parts: Vec<&str> = entry.table.split('.').collect();
        if parts.len() > 2 || parts.contains(&"") || entry.table.contains(['\0', '$']) {
            return mistake("table", "write `TABLE` or `SCHEMA.TABLE`, without placeholders");
        }
        if entry.partial_updates && entry.on_conflict != OnConflict::Update {
            return mistake(
                "partial_updates",
                "needs `on_conflict = \"update\"`: add that, or remove this key",
            );
        }
        let may_create = entry.columns.is_empty();
        if may_create && entry.each.is_some() {
            return mistake("columns", "is missing: `each` needs it");
        }
        let columns: Vec<(&str, &str)> = if may_create {
            DEFAULT_COLUMNS.map(|(name, _, value)| (name, value)).into()
        } else {
            let columns = entry.columns.iter();
            columns
                .map(|(name, value)| (name.as_str(), value.as_str()))
                .collect()
        };
        let columns = columns
            .into_iter()
            .map(|(name, value)| match ColumnValue::parse(value) {
                Ok(template) => Ok((name.to_owned(), template)),
                Err(message) => mistake("columns", format!("{name:?}: {message}")),
            });
        Ok(Self {
            name: parts.into_iter().map(quoted).collect::<Vec<_>>().join("."),
            columns: columns.collect::<Result<_, _>>()?,
            each: Each::of(entry)?,
            on_conflict: entry.on_conflict,
            partial_updates: entry.partial_updates,
            may_create,
        })
    }

    pub(super) fn fills(&self, column: &str) -> bool {
        self.columns.iter().any(|(name, _)| name == column)
    }

    /// The rows of a message, before their values are converted.
    pub(super) fn preview(&self, message: &Message) -> Result<String, String> {
        let mut lines = vec![format!("INSERT INTO {}", self.name)];
        self.each.rows(message, |scope| {
            let mut cells = Vec::new();
            for (name, value) in &self.columns {
                if self.partial_updates && value.is_absent(scope) {
                    continue;
                }
                cells.push(match value.template.value(scope, unescaped)? {
                    Some(bytes) => format!("{name} = '{}'", String::from_utf8_lossy(&bytes)),
                    None => format!("{name} = NULL"),
                });
            }
            lines.push(cells.join(", "));
            Ok(cells.iter().map(String::len).sum())
        })?;
        Ok(lines.join("\n"))
    }

    /// Reads the columns and keys. Creates the default table if it is missing.
    pub(super) async fn open(&self, client: &Client) -> Result<Statements, Failure> {
        let mut schema = self.describe(client).await?;
        if schema.columns.is_empty() && self.may_create {
            let columns = DEFAULT_COLUMNS
                .map(|(name, kind, _)| format!("{} {kind}", quoted(name)))
                .join(", ");
            let create = format!(
                "CREATE TABLE IF NOT EXISTS {} ({columns}, PRIMARY KEY (id, \"time\"))",
                self.name
            );
            let created = client.batch_execute(&create).await;
            schema = self.describe(client).await?;
            // A concurrent CREATE TABLE can fail with a unique violation.
            if let Err(error) = created
                && schema.columns.is_empty()
            {
                return Err(self.setup_failure(&error));
            }
        }
        Statements::of(self, &schema).map_err(|reason| Failure::new(Kind::Blocked, reason))
    }

    async fn describe(&self, client: &Client) -> Result<Schema, Failure> {
        Schema::read(client, &self.name)
            .await
            .map_err(|error| self.setup_failure(&error))
    }

    /// No message is at fault before the first row.
    fn setup_failure(&self, error: &tokio_postgres::Error) -> Failure {
        let failure = failure_of(error, self);
        let kind = match failure.kind {
            Kind::LikelyPermanent => Kind::Blocked,
            _ => Kind::Unavailable,
        };
        Failure { kind, ..failure }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::entry;

    #[test]
    fn partial_updates_need_update_and_leave_out_only_absent_fields() {
        let keys =
            "partial_updates = true\ncolumns = { a = '${payload.a}', b = '${payload.b}', c = '${user}' }";
        assert!(matches!(Table::of(&entry(keys)), Err(("partial_updates", _))));
        let table = Table::of(&entry(&format!("{keys}\non_conflict = 'update'"))).unwrap();
        let preview = table.preview(&Message::example(0, "c", "t", br#"{"a": null}"#));
        assert_eq!(preview.unwrap().lines().last(), Some("a = NULL"));
    }
}
