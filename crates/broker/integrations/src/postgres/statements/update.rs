//! The SQL for `on_conflict = "update"`, which keeps newer rows and can update a part of a row.

use super::{Filled, Writer};
use crate::postgres::schema::UniqueKey;
use crate::postgres::table::quoted;

impl<'a> Writer<'a> {
    fn update_key(&self) -> Result<&'a UniqueKey, &'static str> {
        let usable = self
            .keys
            .iter()
            .filter(|key| key.is_arbiter && self.is_from_message(key));
        let key = usable.min_by_key(|key| self.has_id(key));
        key.ok_or("`on_conflict = \"update\"` needs a unique key on `columns`: add one")
    }

    /// The `ON CONFLICT` clause that gives each column a new value, unless the stored row is newer.
    pub(super) fn update(&self, value_of: impl Fn(&Filled<'a>) -> String) -> Result<String, String> {
        let key = self.update_key()?;
        let names = key.columns.iter().map(|name| quoted(name));
        let parts: Vec<_> = names.chain(key.expressions.clone()).collect();
        let changes = self.list(|column| format!("{} = {}", column.name, value_of(column)));
        Ok(format!(
            "ON CONFLICT ({}) WHERE {} DO UPDATE SET {changes} WHERE ({}) IS NOT TRUE",
            parts.join(", "),
            key.predicate,
            self.is_stored_newer()
        ))
    }

    /// The condition that the stored row arrived later. An id only breaks a tie, since rows from
    /// other sources may have random ids.
    fn is_stored_newer(&self) -> String {
        let of_arrival = self.columns.iter().filter(|column| column.is_of_arrival);
        let (ids, times): (Vec<_>, Vec<_>) = of_arrival.partition(|column| column.has_id);
        if times.is_empty() {
            return "false".to_owned();
        }
        let mut ways: Vec<_> = times.iter().map(|time| time.compare(">")).collect();
        if let Some(id) = ids.first() {
            let ties: Vec<_> = times.iter().map(|time| time.compare("=")).collect();
            ways.push(format!("{} AND {}", ties.join(" AND "), id.compare(">")));
        }
        ways.join(" OR ")
    }

    /// The block's current row and its `ON CONFLICT` clause. The server checks constraints before
    /// it looks for a conflict, so absent values are first taken from the stored row.
    pub(super) fn partial_update(&self) -> Result<String, String> {
        let key = self.update_key()?;
        let parts = self.equalities(key);
        // A part of the key would also find other rows.
        let is_whole = parts.len() == key.columns.len() + key.expressions.len();
        let stored_row = format!(
            "SELECT true AS flotilla_exists, {} FROM {} WHERE {is_whole} AND {} AND {}",
            self.list(|column| column.name.clone()),
            self.table.name,
            parts.join(" AND "),
            key.predicate
        );
        let values = self.list(|column| {
            let kind = &column.stored.base_type;
            format!(
                "CASE WHEN NOT {} THEN {} WHEN flotilla_exists THEN flotilla_old.{} ELSE ({})::{kind} END",
                self.is_absent(column),
                column.value_as(kind),
                column.name,
                column.stored.default
            )
        });
        // Only this clause locks the row, which may have changed since the look-up.
        let on_conflict = self.update(|column| {
            format!(
                "CASE WHEN {0} THEN flotilla_stored.{1} ELSE EXCLUDED.{1} END",
                self.is_absent(column),
                column.name
            )
        })?;
        Ok(format!(
            "SELECT {values} FROM (SELECT) flotilla_one LEFT JOIN ({stored_row}) flotilla_old ON true {on_conflict}"
        ))
    }

    fn is_absent(&self, column: &Filled<'_>) -> String {
        let width = self.columns.len();
        format!(
            "flotilla_absent[(flotilla_row - 1) * {width} + {}]",
            column.number
        )
    }
}

impl Filled<'_> {
    /// Compares the stored time or id with the new one.
    fn compare(&self, operator: &str) -> String {
        let stored = format!("flotilla_stored.{}", self.name);
        let new = format!("EXCLUDED.{}", self.name);
        match self.stored.base_type.trim_end_matches("[]") {
            "timestamp with time zone"
            | "timestamp without time zone"
            | "date"
            | "bigint"
            | "numeric"
            | "real"
            | "double precision"
            | "uuid" => format!("{stored} {operator} {new}"),
            // Times and ids have a fixed width. A text of another length, such as `never`, is neither.
            _ => format!(
                "length({stored}::text) = length({new}::text) AND {stored}::text {operator} {new}::text COLLATE \"C\""
            ),
        }
    }
}
