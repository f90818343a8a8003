//! The rows of a batch. Each column is one bound array, whatever the number of rows.

use std::sync::Arc;

use tokio_postgres::types::{ToSql, Type};

use super::table::Table;
use super::value::{ColumnType, ColumnValue};
use crate::failure::Outcome;
use crate::message::Message;
use crate::template::{ROWS_BYTES_MAX, Scope, unescaped};

pub(super) type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

pub(super) struct Rows {
    columns: Vec<Values>,
    /// The place in the batch of each message that has rows here.
    pub(super) places: Vec<usize>,
    /// The number of rows up to the end of each of these messages.
    pub(super) ends: Vec<i32>,
    /// Flags for the values that a partial update lacks: one per column, row by row.
    pub(super) absent: Vec<bool>,
}

enum Values {
    Binary(Vec<Option<Vec<u8>>>),
    Text(Vec<Option<String>>),
}

impl Rows {
    /// The rows of the messages that fit the columns. The others are rejected, or stay untried if
    /// the statement is full.
    pub(super) fn of(
        table: &Table,
        types: &[ColumnType],
        batch: &[Arc<Message>],
        outcomes: &mut [Outcome],
    ) -> Self {
        let values_of = |kind: &ColumnType| match kind {
            ColumnType::Binary => Values::Binary(Vec::new()),
            _ => Values::Text(Vec::new()),
        };
        let mut rows = Self {
            columns: types.iter().map(values_of).collect(),
            places: Vec::new(),
            ends: Vec::new(),
            absent: Vec::new(),
        };
        let mut bytes = 0;
        for (place, message) in batch.iter().enumerate() {
            let start = rows.len();
            let mut end = start;
            let added = table.each.rows(message, |scope| {
                end += 1;
                rows.push(table, types, scope).inspect(|size| bytes += size)
            });
            if let Err(reason) = added {
                outcomes[place] = Outcome::rejected(reason);
                rows.truncate(start);
            } else {
                rows.places.push(place);
                rows.ends.push(end as i32);
            }
            if bytes >= ROWS_BYTES_MAX {
                break;
            }
        }
        rows
    }

    pub(super) fn len(&self) -> usize {
        self.ends.last().map_or(0, |end| *end as usize)
    }

    /// Adds a row, and returns its size.
    fn push(&mut self, table: &Table, types: &[ColumnType], scope: &Scope<'_>) -> Result<usize, String> {
        let mut bytes = 0;
        for ((values, kind), (name, value)) in self.columns.iter_mut().zip(types).zip(&table.columns) {
            let is_absent = table.partial_updates && value.is_absent(scope);
            if table.partial_updates {
                self.absent.push(is_absent);
            }
            let pushed = if is_absent {
                values.push_null();
                Ok(0)
            } else {
                values.push(value, kind, scope)
            };
            bytes +=
                size_of::<String>() + pushed.map_err(|reason| format!("the value for {name:?}: {reason}"))?;
        }
        Ok(bytes)
    }

    fn truncate(&mut self, len: usize) {
        self.absent.truncate(len * self.columns.len());
        for column in &mut self.columns {
            match column {
                Values::Binary(values) => values.truncate(len),
                Values::Text(values) => values.truncate(len),
            }
        }
    }

    pub(super) fn parameters(&self) -> Vec<Parameter<'_>> {
        let parameters = self.columns.iter().map(|column| -> Parameter<'_> {
            match column {
                Values::Binary(values) => (values, Type::BYTEA_ARRAY),
                Values::Text(values) => (values, Type::TEXT_ARRAY),
            }
        });
        parameters.collect()
    }
}

impl Values {
    fn push_null(&mut self) {
        match self {
            Self::Binary(values) => values.push(None),
            Self::Text(values) => values.push(None),
        }
    }

    /// Adds a value, and returns its size.
    fn push(&mut self, value: &ColumnValue, kind: &ColumnType, scope: &Scope<'_>) -> Result<usize, String> {
        let size;
        match self {
            Self::Binary(values) => {
                let bytes = value.template.value(scope, unescaped)?;
                size = bytes.as_ref().map_or(0, Vec::len);
                values.push(bytes);
            }
            Self::Text(values) => {
                let text = value.text(kind, scope)?;
                size = text.as_ref().map_or(0, String::len);
                values.push(text);
            }
        }
        Ok(size)
    }
}
