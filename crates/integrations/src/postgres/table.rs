//! The table and its statement. Each column is one bound array, whatever the number of rows.

use config::Integration;
use tokio_postgres::Client;
use tokio_postgres::types::{ToSql, Type};

use super::failure_of;
use crate::definition::Mistake;
use crate::failure::{Failure, Kind};
use crate::message::Message;
use crate::template::{Template, unescaped};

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
/// The columns and their types. A cast to `varchar(5)` would cut a text silently, so the types have
/// no lengths, and a domain is replaced by its base type.
const DESCRIBE: &str = "\
    WITH RECURSIVE c(name, type) AS ( \
        SELECT attname, atttypid FROM pg_attribute \
        WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped \
        UNION ALL SELECT name, typbasetype FROM c JOIN pg_type t ON t.oid = type AND typtype = 'd') \
    SELECT name::text, format_type(type, -1) FROM c JOIN pg_type t ON t.oid = type AND typtype <> 'd'";

pub(super) struct Table {
    /// The name, quoted for SQL.
    name: String,
    columns: Vec<(String, Template)>,
    may_create: bool,
}

pub(super) struct Insert {
    pub(super) sql: String,
    /// Whether each column has the type `bytea`. The others are cast from text.
    is_binary: Vec<bool>,
}

/// The values of a statement, by column.
pub(super) struct Rows(Vec<Column>);

enum Column {
    Binary(Vec<Option<Vec<u8>>>),
    Text(Vec<Option<String>>),
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

impl Table {
    pub(super) fn of(entry: &Integration) -> Result<Self, Mistake> {
        let parts: Vec<&str> = entry.table.split('.').collect();
        if parts.len() > 2 || parts.contains(&"") || entry.table.contains(['\0', '$']) {
            return Err((
                "table",
                "write `TABLE` or `SCHEMA.TABLE`, without placeholders".to_owned(),
            ));
        }
        let may_create = entry.columns.is_empty();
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
            .map(|(name, value)| match Template::parse(value) {
                Ok(template) => Ok((name.to_owned(), template)),
                Err(message) => Err(("columns", format!("{name:?}: {message}"))),
            });
        Ok(Self {
            name: parts.into_iter().map(quoted).collect::<Vec<_>>().join("."),
            columns: columns.collect::<Result<_, _>>()?,
            may_create,
        })
    }

    pub(super) fn fills(&self, column: &str) -> bool {
        self.columns.iter().any(|(name, _)| name == column)
    }

    /// Reads the types of the columns. Creates the default table if it is missing.
    pub(super) async fn open(&self, client: &Client) -> Result<Insert, Failure> {
        let mut types = self.describe(client).await?;
        if types.is_empty() && self.may_create {
            let columns = DEFAULT_COLUMNS
                .map(|(name, kind, _)| format!("{} {kind}", quoted(name)))
                .join(", ");
            let create = format!(
                "CREATE TABLE IF NOT EXISTS {} ({columns}, PRIMARY KEY (id, \"time\"))",
                self.name
            );
            let created = client.batch_execute(&create).await;
            types = self.describe(client).await?;
            // A concurrent CREATE TABLE can fail with a unique violation.
            if let Err(error) = created
                && types.is_empty()
            {
                return Err(self.setup_failure(&error));
            }
        }
        self.statement(&types)
            .map_err(|reason| Failure::new(Kind::Blocked, reason))
    }

    async fn describe(&self, client: &Client) -> Result<Vec<(String, String)>, Failure> {
        let rows = client.query_typed(DESCRIBE, &[(&self.name, Type::TEXT)]).await;
        let types = rows.and_then(|rows| {
            rows.iter()
                .map(|row| Ok((row.try_get(0)?, row.try_get(1)?)))
                .collect()
        });
        types.map_err(|error| self.setup_failure(&error))
    }

    /// No message is at fault before the first row.
    fn setup_failure(&self, error: &tokio_postgres::Error) -> Failure {
        let failure = failure_of(error, self);
        let kind = match failure.kind {
            Kind::Blocked | Kind::Doubtful => Kind::Blocked,
            _ => Kind::Retry,
        };
        Failure { kind, ..failure }
    }

    fn statement(&self, types: &[(String, String)]) -> Result<Insert, String> {
        let table = &self.name;
        if types.is_empty() {
            return Err(format!(
                "the table {table} does not exist: create it, or remove `columns`"
            ));
        }
        let mut names = Vec::new();
        let mut casts = Vec::new();
        let mut arrays = Vec::new();
        let mut aliases = Vec::new();
        let mut is_binary = Vec::new();
        for ((name, _), number) in self.columns.iter().zip(1..) {
            let found = types.iter().find(|(known, _)| known == name);
            let (_, kind) = found.ok_or_else(|| {
                format!("the table {table} has no column {name:?}: add it, or set `columns`")
            })?;
            is_binary.push(kind == "bytea");
            names.push(quoted(name));
            casts.push(format!("c{number}::{kind}"));
            arrays.push(format!("${number}"));
            aliases.push(format!("c{number}"));
        }
        let [names, casts, arrays, aliases] = [names, casts, arrays, aliases].map(|list| list.join(", "));
        let sql = format!(
            "INSERT INTO {table} ({names}) SELECT {casts} FROM unnest({arrays}) WITH ORDINALITY AS batch({aliases}, n) \
             ORDER BY n ON CONFLICT DO NOTHING"
        );
        Ok(Insert { sql, is_binary })
    }
}

impl Insert {
    pub(super) fn rows(&self) -> Rows {
        let column = |is_binary: &bool| {
            if *is_binary {
                Column::Binary(Vec::new())
            } else {
                Column::Text(Vec::new())
            }
        };
        Rows(self.is_binary.iter().map(column).collect())
    }
}

impl Rows {
    pub(super) fn len(&self) -> usize {
        self.0.last().map_or(0, |column| match column {
            Column::Binary(values) => values.len(),
            Column::Text(values) => values.len(),
        })
    }

    /// Adds a message's row. The error says why it does not fit, and leaves the rows as they were.
    pub(super) fn add(&mut self, table: &Table, message: &Message) -> Result<(), String> {
        let count = self.len();
        let added = self
            .0
            .iter_mut()
            .zip(&table.columns)
            .try_for_each(|(column, (name, template))| {
                let value = template.value(message, unescaped)?;
                column.push(value).ok_or_else(|| {
                    format!("the value for {name:?} is binary or has a NUL: only `bytea` takes that")
                })
            });
        if added.is_err() {
            for column in &mut self.0 {
                column.truncate(count);
            }
        }
        added
    }

    pub(super) fn parameters(&self) -> Vec<(&(dyn ToSql + Sync), Type)> {
        let parameters = self.0.iter().map(|column| match column {
            Column::Binary(values) => (values as &(dyn ToSql + Sync), Type::BYTEA_ARRAY),
            Column::Text(values) => (values as &(dyn ToSql + Sync), Type::TEXT_ARRAY),
        });
        parameters.collect()
    }
}

impl Column {
    fn truncate(&mut self, len: usize) {
        match self {
            Self::Binary(values) => values.truncate(len),
            Self::Text(values) => values.truncate(len),
        }
    }

    /// `None`: the column cannot hold the value.
    fn push(&mut self, value: Option<Vec<u8>>) -> Option<()> {
        match (self, value) {
            (Self::Binary(values), value) => values.push(value),
            (Self::Text(values), None) => values.push(None),
            (Self::Text(values), Some(value)) => values.push(Some(
                String::from_utf8(value)
                    .ok()
                    .filter(|text| !text.contains('\0'))?,
            )),
        }
        Some(())
    }
}
