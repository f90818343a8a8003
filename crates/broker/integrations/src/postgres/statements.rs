//! The SQL for a table: one statement for a whole batch, and a block that inserts each message on
//! its own. The block finds all bad messages of a batch in one transaction.

mod update;

use config::OnConflict;

use super::errors::PASSING_CLASSES;
use super::schema::{Schema, StoredColumn, UniqueKey};
use super::table::{Table, quoted};
use super::value::ColumnType;
use crate::template::Field;

pub(super) struct Statements {
    pub(super) types: Vec<ColumnType>,
    /// Takes an array for each column.
    pub(super) whole: String,
    /// Keeps these arrays, the ends of the messages and the flags of absent values in the
    /// transaction's settings, since a block has no parameters.
    pub(super) stage: String,
    /// Runs the block, selects its report, and commits.
    pub(super) one_by_one: String,
}

/// A column that the integration fills.
struct Filled<'a> {
    stored: &'a StoredColumn,
    /// The quoted name.
    name: String,
    /// The number of its parameter.
    number: usize,
    has_id: bool,
    has_index: bool,
    /// It has the id or the time of arrival, which differ if a device sends a message twice.
    is_of_arrival: bool,
}

struct Writer<'a> {
    table: &'a Table,
    columns: Vec<Filled<'a>>,
    keys: &'a [UniqueKey],
    stored: &'a [StoredColumn],
}

impl Statements {
    pub(super) fn of(table: &Table, schema: &Schema) -> Result<Self, String> {
        let writer = Writer::new(table, schema)?;
        let head = format!(
            "INSERT INTO {} AS flotilla_stored ({})",
            table.name,
            writer.list(|column| column.name.clone())
        );
        let on_conflict = writer.on_conflict()?;
        let casts = writer.list(|column| format!("c{}::{}", column.number, column.stored.base_type));
        let arrays = writer.list(|column| format!("${}", column.number));
        let aliases = writer.list(|column| format!("c{}", column.number));
        let settings = writer.list(|column| {
            format!(
                "set_config('flotilla.c{0}', ${0}::text, true) IS NULL",
                column.number
            )
        });
        let row = if table.partial_updates {
            writer.partial_update()?
        } else {
            let values = writer.list(|column| column.value_as(&column.stored.base_type));
            format!("VALUES ({values}) {on_conflict}")
        };
        let block = literal(&writer.block(&format!("{head} {row}")));
        Ok(Self {
            types: writer
                .columns
                .iter()
                .map(|column| ColumnType::named(&column.stored.base_type))
                .collect(),
            whole: format!(
                "{head} SELECT {casts} FROM unnest({arrays}) WITH ORDINALITY AS batch({aliases}, n) \
                 ORDER BY n {on_conflict}"
            ),
            stage: format!(
                "SELECT {settings}, set_config('flotilla.ends', ${}::text, true) IS NULL, \
                 set_config('flotilla.absent', ${}::text, true) IS NULL",
                writer.columns.len() + 1,
                writer.columns.len() + 2
            ),
            one_by_one: format!(
                "SET CONSTRAINTS ALL IMMEDIATE; DO {block}; SELECT current_setting('flotilla.report'); COMMIT"
            ),
        })
    }
}

fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

/// The condition that the block's last error is about this key. A partition reports an index of
/// its own that inherits from the key. TimescaleDB puts a chunk's numbers before the key's name,
/// and cuts the result to 63 bytes.
fn is_violated(key: &str) -> String {
    let key = literal(key);
    let own_name = "substring(flotilla_key FROM '^(?:[0-9]+_[0-9]+|_hyper_[0-9]+_[0-9]+_chunk)_(.+)')";
    format!(
        "flotilla_key = {key} OR {own_name} = {key} \
         OR (octet_length(flotilla_key) = 63 AND strpos({key}, {own_name}) = 1) \
         OR EXISTS (WITH RECURSIVE up(id) AS ( \
             SELECT oid FROM pg_catalog.pg_class WHERE relname = flotilla_key::name \
             UNION SELECT inhparent FROM pg_catalog.pg_inherits JOIN up ON inhrelid = id) \
             SELECT FROM up JOIN pg_catalog.pg_class ON oid = id WHERE relname = {key})"
    )
}

impl Filled<'_> {
    /// The column's value in the block's current row.
    fn value_as(&self, kind: &str) -> String {
        format!("(flotilla_c{}[flotilla_row])::{kind}", self.number)
    }

    fn is_equal(&self) -> String {
        format!("{} = {}", self.name, self.value_as(&self.stored.exact_type))
    }

    /// Compares texts, since types such as `json` have no equality.
    fn has_same_text(&self) -> String {
        format!(
            "{}::text IS NOT DISTINCT FROM {}::text",
            self.name,
            self.value_as(&self.stored.exact_type)
        )
    }
}

impl<'a> Writer<'a> {
    fn new(table: &'a Table, schema: &'a Schema) -> Result<Self, String> {
        if schema.columns.is_empty() {
            return Err(format!(
                "the table {} does not exist: create it, or remove `columns`",
                table.name
            ));
        }
        let mut columns = Vec::new();
        for ((name, value), number) in table.columns.iter().zip(1..) {
            let stored = schema.columns.iter().find(|stored| stored.name == *name);
            let missing = || {
                format!(
                    "the table {} has no column {name:?}: add it, or set `columns`",
                    table.name
                )
            };
            let fields = || value.template.fields();
            let is_of_arrival = |field: &Field| matches!(field, Field::Id | Field::Time | Field::TimeMs);
            columns.push(Filled {
                stored: stored.ok_or_else(missing)?,
                name: quoted(name),
                number,
                has_index: fields().any(|field| *field == Field::Index),
                has_id: fields().any(|field| *field == Field::Id),
                is_of_arrival: fields().any(is_of_arrival) && fields().all(is_of_arrival),
            });
        }
        Ok(Self {
            table,
            columns,
            keys: &schema.keys,
            stored: &schema.columns,
        })
    }

    fn list(&self, text_of: impl Fn(&Filled<'a>) -> String) -> String {
        self.columns.iter().map(text_of).collect::<Vec<_>>().join(", ")
    }

    fn filled_in(&self, key: &'a UniqueKey) -> impl Iterator<Item = &Filled<'a>> {
        self.columns
            .iter()
            .filter(|column| key.columns.contains(&column.stored.name))
    }

    /// Whether only a repetition can conflict with a key.
    fn has_id(&self, key: &'a UniqueKey) -> bool {
        let has_row = !self.table.each.is_set() || self.filled_in(key).any(|column| column.has_index);
        key.is_arbiter && has_row && self.filled_in(key).any(|column| column.has_id)
    }

    /// Whether a key depends on the message. A serial number does not.
    fn is_from_message(&self, key: &'a UniqueKey) -> bool {
        !self.equalities(key).is_empty()
    }

    fn on_conflict(&self) -> Result<String, String> {
        let only_repeats = !self.keys.is_empty() && self.keys.iter().all(|key| self.has_id(key));
        match self.table.on_conflict {
            OnConflict::DeadLetter if !only_repeats => Ok(String::new()),
            OnConflict::DeadLetter | OnConflict::Skip => Ok("ON CONFLICT DO NOTHING".to_owned()),
            OnConflict::Update => self.update(|column| format!("EXCLUDED.{}", column.name)),
        }
    }

    /// The condition that the block's present row repeats a stored one.
    fn is_repetition(&self) -> String {
        let with_id = self.keys.iter().filter(|key| self.has_id(key));
        let mut ways: Vec<_> = with_id.map(|key| is_violated(&key.name)).collect();
        let id = self
            .columns
            .iter()
            .find(|column| column.has_id && !self.table.each.is_set());
        let compared = self.columns.iter().filter(|column| !column.is_of_arrival);
        let same_values: String = compared
            .map(|column| format!(" AND {}", column.has_same_text()))
            .collect();
        let same_id = id.map_or("false".to_owned(), Filled::has_same_text);
        let mut look_ups = Vec::new();
        for key in self.keys.iter().filter(|key| self.is_from_message(key)) {
            let parts = self.equalities(key);
            // A part of the key would also find rows that do not conflict, and those may have equal
            // values.
            let is_whole = parts.len() == key.columns.len() + key.expressions.len();
            look_ups.push(format!(
                "{} AND {} AND ({same_id} OR {is_whole}{same_values})",
                parts.join(" AND "),
                key.predicate
            ));
        }
        // A view does not show the keys behind it.
        if self.keys.is_empty() {
            look_ups.extend(id.map(Filled::is_equal));
        }
        if self.columns.iter().all(|column| column.stored.is_readable) {
            let table = &self.table.name;
            for look_up in look_ups {
                ways.push(format!("EXISTS (SELECT FROM {table} WHERE {look_up})"));
            }
        }
        ways.push("false".to_owned());
        ways.join(" OR ")
    }

    /// A condition for each part of a key that the present row determines.
    fn equalities(&self, key: &'a UniqueKey) -> Vec<String> {
        let row = self.list(|column| {
            format!(
                "{} AS {}",
                column.value_as(&column.stored.exact_type),
                column.name
            )
        });
        let mut parts: Vec<_> = self.filled_in(key).map(Filled::is_equal).collect();
        let in_key = self
            .stored
            .iter()
            .filter(|column| key.columns.contains(&column.name));
        let generated = in_key.filter_map(|column| Some((quoted(&column.name), column.generated.as_ref()?)));
        for (stored, expression) in generated.chain(
            key.expressions
                .iter()
                .map(|expression| (expression.clone(), expression)),
        ) {
            parts.push(format!(
                "{stored} = (SELECT {expression} FROM (SELECT {row}) flotilla_new)"
            ));
        }
        parts
    }

    /// The rows of a message are inserted together or not at all. After a conflict, a second pass
    /// leaves out the repetitions among them.
    fn block(&self, insert: &str) -> String {
        let mut arrays = String::new();
        for Filled { stored, number, .. } in &self.columns {
            let kind = if stored.base_type == "bytea" {
                "bytea"
            } else {
                "text"
            };
            arrays += &format!("flotilla_c{number} {kind}[] := current_setting('flotilla.c{number}');\n");
        }
        let is_repetition = self.is_repetition();
        let passing = PASSING_CLASSES.map(literal).join(", ");
        format!(
            "#variable_conflict use_column
            DECLARE {arrays}
                flotilla_ends int[] := current_setting('flotilla.ends');
                flotilla_absent boolean[] := current_setting('flotilla.absent');
                flotilla_failures json[] := '{{}}';
                flotilla_skipped int := 0;
                flotilla_column text;
                flotilla_key text;
            BEGIN
                FOR flotilla_n IN 1..cardinality(flotilla_ends) LOOP FOR flotilla_pass IN 1..2 LOOP BEGIN
                    FOR flotilla_row IN coalesce(flotilla_ends[flotilla_n - 1], 0) + 1..flotilla_ends[flotilla_n] LOOP
                        IF flotilla_pass = 2 THEN CONTINUE WHEN {is_repetition}; END IF;
                        {insert};
                        IF NOT FOUND THEN flotilla_skipped := flotilla_skipped + 1; END IF;
                    END LOOP;
                    EXIT;
                EXCEPTION WHEN assert_failure OR OTHERS THEN
                    IF left(SQLSTATE, 2) IN ({passing}) AND SQLSTATE <> '55000' THEN RAISE; END IF;
                    GET STACKED DIAGNOSTICS flotilla_column = COLUMN_NAME, flotilla_key = CONSTRAINT_NAME;
                    CONTINUE WHEN flotilla_pass = 1 AND SQLSTATE IN ('23505', '23P01');
                    flotilla_failures := array_append(flotilla_failures,
                        json_build_array(flotilla_n - 1, SQLSTATE, left(SQLERRM, 400), flotilla_column, flotilla_key));
                    EXIT;
                END; END LOOP; END LOOP;
                PERFORM set_config('flotilla.report', json_build_array(flotilla_skipped, flotilla_failures)::text, true);
            END"
        )
    }
}
