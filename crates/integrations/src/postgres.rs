//! The target `postgres`: one statement inserts the rows of a batch.

mod address;
mod table;

use std::sync::Arc;
use std::time::Duration;

use config::Integration;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use tokio_postgres::{Client, Error};
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_util::task::AbortOnDropHandle;

use crate::definition::{Mistake, Open, or_default};
use crate::failure::{Failure, Kind, Outcome, kind_of_connect, with_causes};
use crate::message::Message;
use crate::secrets::without_secrets;
use crate::target::{BATCH_MESSAGES, Target};
use table::{Insert, Table};

/// Time after which the types of the columns are read again, since an operator may change them.
const DESCRIPTION_AGE_MAX: Duration = Duration::from_secs(1);
const CANCEL_TIMEOUT: Duration = Duration::from_secs(5);

struct Settings {
    server: tokio_postgres::Config,
    tls: MakeRustlsConnect,
    table: Table,
    batch_max: usize,
    timeout: Duration,
}

pub(crate) fn prepare(entry: &Integration) -> Result<(String, Open), Mistake> {
    let (server, tls) = address::parse(entry)?;
    let settings = Arc::new(Settings {
        server,
        tls: MakeRustlsConnect::new(tls),
        table: Table::of(entry)?,
        batch_max: or_default(entry.batch_max, BATCH_MESSAGES),
        timeout: entry.timeout.get(),
    });
    let open = move || {
        let postgres = Postgres {
            settings: Arc::clone(&settings),
            connection: Mutex::new(None),
        };
        Box::new(postgres) as Box<dyn Target>
    };
    Ok((without_secrets(&entry.url), Box::new(open)))
}

struct Postgres {
    settings: Arc<Settings>,
    /// The lanes take turns. A statement takes the connection out, so a cancelled one closes it.
    connection: Mutex<Option<PostgresConnection>>,
}

/// A connection, and the statement for the table as it was at `described_at`.
struct PostgresConnection {
    client: Client,
    insert: Insert,
    described_at: Instant,
    task: AbortOnDropHandle<Result<(), Error>>,
}

/// A connection with a running statement. Dropping it cancels the statement: a server that waits
/// for a lock does not notice a closed connection, so retries would use up all of its connections.
struct Busy<'a> {
    connection: Option<PostgresConnection>,
    tls: &'a MakeRustlsConnect,
}

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        let (Some(connection), Ok(runtime)) = (self.connection.take(), Handle::try_current()) else {
            return;
        };
        let tls = self.tls.clone();
        runtime.spawn(async move {
            let cancelling = async {
                connection.client.cancel_token().cancel_query(tls).await?;
                // PgBouncer passes the request on only while the connection is open.
                connection.client.batch_execute("").await
            };
            // The next attempt reports a server that does not answer.
            let _ = timeout(CANCEL_TIMEOUT, cancelling).await;
            connection.task.abort();
        });
    }
}

impl PostgresConnection {
    /// Inserts the messages that fit the columns, and sets the outcomes of the others.
    async fn insert(
        &mut self,
        table: &Table,
        batch: &[Arc<Message>],
        outcomes: &mut [Outcome],
    ) -> Result<(), Failure> {
        if self.described_at.elapsed() >= DESCRIPTION_AGE_MAX {
            self.insert = table.open(&self.client).await?;
            self.described_at = Instant::now();
        }
        let mut rows = self.insert.rows();
        for (message, outcome) in batch.iter().zip(outcomes) {
            if let Err(reason) = rows.add(table, message) {
                *outcome = Outcome::rejected(reason);
            }
        }
        // A statement without a name also works through PgBouncer's transaction mode.
        let Err(error) = self
            .client
            .execute_typed(&self.insert.sql, &rows.parameters())
            .await
        else {
            return Ok(());
        };
        let failure = failure_of(&error, table).shared_by(rows.len());
        if failure.kind == Kind::Rejected && table.open(&self.client).await?.sql != self.insert.sql {
            return Err(Failure::new(Kind::Retry, "the type of a column has changed"));
        }
        Err(failure)
    }
}

impl Target for Postgres {
    fn batch_max(&self) -> usize {
        self.settings.batch_max
    }

    fn send<'a>(&'a self, batch: &'a [Arc<Message>]) -> BoxFuture<'a, Vec<Outcome>> {
        Box::pin(async move {
            let mut outcomes = vec![Outcome::Untried; batch.len()];
            let result = Outcome::from(self.insert(batch, &mut outcomes).await);
            let sent = outcomes
                .iter_mut()
                .filter(|outcome| matches!(outcome, Outcome::Untried));
            sent.for_each(|outcome| *outcome = result.clone());
            outcomes
        })
    }

    fn check(&self) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(self.insert(&[], &mut []))
    }
}

impl Postgres {
    /// Runs one statement within the time limit, on a new connection if there is none.
    async fn insert(&self, batch: &[Arc<Message>], outcomes: &mut [Outcome]) -> Result<(), Failure> {
        let Settings { table, tls, .. } = &*self.settings;
        let mut slot = self.connection.lock().await;
        let inserting = async {
            let connection = match slot.take().filter(|connection| !connection.client.is_closed()) {
                Some(connection) => connection,
                None => self.connect().await?,
            };
            let mut busy = Busy {
                connection: None,
                tls,
            };
            let connection = busy.connection.insert(connection);
            let result = connection.insert(table, batch, outcomes).await;
            // Other failures may come from a changed table, or from a server that is no longer the
            // primary.
            let is_of_rows =
                |failure: &Failure| matches!(failure.kind, Kind::Rejected | Kind::Doubtful | Kind::Split);
            let idle = busy.connection.take();
            if result.as_ref().err().is_none_or(is_of_rows) {
                *slot = idle;
            }
            result
        };
        let limit = self.settings.timeout;
        let result = timeout(limit, inserting).await;
        result.unwrap_or_else(|_| Err(Failure::new(Kind::Retry, format!("no answer within {limit:?}"))))
    }

    async fn connect(&self) -> Result<PostgresConnection, Failure> {
        let connected = self.settings.server.connect(self.settings.tls.clone()).await;
        let (client, connection) = connected.map_err(|error| failure_of_connect(&error))?;
        let task = AbortOnDropHandle::new(tokio::spawn(connection));
        Ok(PostgresConnection {
            insert: self.settings.table.open(&client).await?,
            client,
            described_at: Instant::now(),
            task,
        })
    }
}

fn failure_of_connect(error: &Error) -> Failure {
    // The library has no kinds of errors, and only these texts.
    const LASTING: [&str; 3] = [
        "invalid configuration",
        "authentication error",
        "server does not support TLS",
    ];
    let text = describe(error);
    let kind = match error.code().map(|code| &code.code()[..2]) {
        Some("53" | "57") => Kind::Retry,
        Some(_) => Kind::Blocked,
        None if LASTING.iter().any(|known| text.contains(known)) => Kind::Blocked,
        None => kind_of_connect(error),
    };
    Failure::new(kind, text)
}

fn describe(error: &Error) -> String {
    match error.as_db_error() {
        Some(error) => format!("{} (SQLSTATE {})", error.message(), error.code().code()),
        None => with_causes(error),
    }
}

fn failure_of(error: &Error, table: &Table) -> Failure {
    let kind = error.as_db_error().map_or(Kind::Retry, |error| {
        let is_filled = error.column().is_none_or(|column| table.fills(column));
        kind_of(error.code().code(), is_filled, error.constraint().is_some())
    });
    Failure::new(kind, describe(error))
}

/// The meaning of an SQLSTATE. `is_filled`: the error names no column that the integration leaves
/// out.
fn kind_of(code: &str, is_filled: bool, has_constraint: bool) -> Kind {
    match (code, code.get(..2).unwrap_or(code)) {
        ("23502", _) if !is_filled => Kind::Blocked,
        // No partition has room for the row.
        ("23514", _) if !has_constraint => Kind::Doubtful,
        // A sequence is used up.
        ("2200H", _) => Kind::Blocked,
        // The syntax of a value, row-level security, a limit, or a trigger's exception. Each code
        // also stands for faults that concern all rows.
        ("42601" | "42501", _) | (_, "54" | "P0") => Kind::Doubtful,
        // Extensions report a bad value this way, and poolers a lost server.
        ("XX000", _) => Kind::Dropped,
        (_, "22" | "23" | "44") => Kind::Rejected,
        (_, "0A" | "28" | "3D" | "3F" | "42") => Kind::Blocked,
        _ => Kind::Retry,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_row_s_own_fault_rejects_it() {
        for (codes, kind) in [
            (&["22P02", "22P05", "23502", "23514"][..], Kind::Rejected),
            (&["42601", "42501", "54000", "P0001"], Kind::Doubtful),
            (&["XX000"], Kind::Dropped),
            (&["42P01", "42703", "2200H", "28P01"], Kind::Blocked),
            (&["25006", "40P01", "53100", "57P01", "08P01"], Kind::Retry),
        ] {
            codes
                .iter()
                .for_each(|code| assert_eq!(kind_of(code, true, true), kind, "{code}"));
        }
        assert_eq!(kind_of("23502", false, false), Kind::Blocked);
        assert_eq!(kind_of("23514", true, false), Kind::Doubtful);
    }
}
