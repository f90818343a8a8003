//! Reads the columns and the unique keys of a table from the server's catalog.

use tokio_postgres::types::Type;
use tokio_postgres::{Client, Error};

/// A domain is replaced by its base type. Before version 12, `attgenerated` does not exist.
const COLUMNS: &str = "\
    WITH RECURSIVE c(name, type, exact, readable, expression, generated) AS ( \
        SELECT attname, atttypid, format_type(atttypid, atttypmod), \
            has_column_privilege(attrelid, attnum, 'SELECT'), \
            (SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = attrelid AND adnum = attnum), \
            to_json(a) ->> 'attgenerated' <> '' \
        FROM pg_attribute a WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped \
        UNION ALL SELECT name, typbasetype, exact, readable, \
            coalesce(expression, pg_get_expr(typdefaultbin, 0)), generated \
        FROM c JOIN pg_type t ON t.oid = type AND typtype = 'd') \
    SELECT name::text, format_type(type, -1), exact, readable, \
        CASE WHEN generated THEN expression END, coalesce(expression, 'NULL') \
    FROM c JOIN pg_type t ON t.oid = type AND typtype <> 'd'";
const KEYS: &str = "\
    SELECT relname::text, \
        ARRAY(SELECT attname::text FROM pg_attribute \
            WHERE attrelid = indrelid AND attnum = ANY (indkey[0:indnkeyatts - 1])), \
        ARRAY(SELECT '(' || pg_get_indexdef(indexrelid, n, true) || ')' \
            FROM generate_series(1, indnkeyatts) n WHERE indkey[n - 1] = 0), \
        coalesce(pg_get_expr(indpred, indrelid), 'true'), indisunique AND indimmediate \
    FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid \
    WHERE indrelid = to_regclass($1) AND (indisunique OR indisexclusion) \
    ORDER BY indisprimary DESC, indexrelid";

/// A table that does not exist has no columns.
pub(super) struct Schema {
    pub(super) columns: Vec<StoredColumn>,
    /// The primary key comes first.
    pub(super) keys: Vec<UniqueKey>,
}

pub(super) struct StoredColumn {
    pub(super) name: String,
    /// The type without its length, since a cast to `varchar(5)` would cut a text silently.
    pub(super) base_type: String,
    /// The type with its precision, which rounds a value as the table does.
    pub(super) exact_type: String,
    pub(super) is_readable: bool,
    /// The expression of a generated column.
    pub(super) generated: Option<String>,
    /// The expression for a new row that has no value.
    pub(super) default: String,
}

/// A unique index or an exclusion constraint.
pub(super) struct UniqueKey {
    pub(super) name: String,
    pub(super) columns: Vec<String>,
    pub(super) expressions: Vec<String>,
    /// The condition of a partial index.
    pub(super) predicate: String,
    /// Whether `ON CONFLICT` can use this key.
    pub(super) is_arbiter: bool,
}

impl Schema {
    pub(super) async fn read(client: &Client, table: &str) -> Result<Self, Error> {
        let mut columns = Vec::new();
        for row in client.query_typed(COLUMNS, &[(&table, Type::TEXT)]).await? {
            columns.push(StoredColumn {
                name: row.try_get(0)?,
                base_type: row.try_get(1)?,
                exact_type: row.try_get(2)?,
                is_readable: row.try_get(3)?,
                generated: row.try_get(4)?,
                default: row.try_get(5)?,
            });
        }
        let mut keys = Vec::new();
        for row in client.query_typed(KEYS, &[(&table, Type::TEXT)]).await? {
            keys.push(UniqueKey {
                name: row.try_get(0)?,
                columns: row.try_get(1)?,
                expressions: row.try_get(2)?,
                predicate: row.try_get(3)?,
                is_arbiter: row.try_get(4)?,
            });
        }
        Ok(Self { columns, keys })
    }
}
