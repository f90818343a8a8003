//! The target `postgres`: one statement inserts the rows of a batch.

mod address;
mod table;

use std::sync::Arc;
use std::time::Duration;

use config::Integration;
use futures_util::future::BoxFuture;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tokio_postgres::{Client, Error};
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_util::task::AbortOnDropHandle;

use crate::definition::{Mistake, Open, or_default};
use crate::failure::{Failure, Kind, Outcome, kind_of_connect, with_causes};
use crate::message::Message;
use crate::secrets::without_secrets;
use crate::target::{BATCH_MESSAGES, Target};
use table::{Insert, Table};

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
        let (settings, session) = (Arc::clone(&settings), Mutex::new(None));
        Box::new(Postgres { settings, session }) as Box<dyn Target>
    };
    Ok((without_secrets(&entry.url), Box::new(open)))
}

struct Postgres {
    settings: Arc<Settings>,
    /// The lanes take turns. A statement takes the session out, so a cancelled one closes it.
    session: Mutex<Option<Session>>,
}

/// A connection, and the statement for the table as it was then.
struct Session {
    client: Client,
    insert: Insert,
    _connection: AbortOnDropHandle<Result<(), Error>>,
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
    /// Inserts the messages that fit the columns, and sets the outcomes of the others.
    async fn insert(&self, batch: &[Arc<Message>], outcomes: &mut [Outcome]) -> Result<(), Failure> {
        let mut slot = self.session.lock().await;
        let inserting = async {
            let session = match slot.take().filter(|session| !session.client.is_closed()) {
                Some(session) => session,
                None => self.connect().await?,
            };
            let mut rows = session.insert.rows();
            for (message, outcome) in batch.iter().zip(outcomes) {
                if let Err(reason) = rows.add(&self.settings.table, message) {
                    *outcome = Outcome::rejected(reason);
                }
            }
            // A statement without a name also works through PgBouncer's transaction mode.
            let result = session
                .client
                .execute_typed(&session.insert.sql, &rows.parameters())
                .await;
            let failure = result.err().map(|error| failure_of(&error, &self.settings.table));
            // Other failures may come from a changed table, or from a server that is no longer the
            // primary.
            if failure
                .as_ref()
                .is_none_or(|failure| matches!(failure.kind, Kind::Rejected | Kind::Doubtful))
            {
                *slot = Some(session);
            }
            failure.map_or(Ok(()), |failure| Err(failure.shared_by(rows.len())))
        };
        let limit = self.settings.timeout;
        let result = timeout(limit, inserting).await;
        result.unwrap_or_else(|_| Err(Failure::new(Kind::Retry, format!("no answer within {limit:?}"))))
    }

    async fn connect(&self) -> Result<Session, Failure> {
        let connected = self.settings.server.connect(self.settings.tls.clone()).await;
        let (client, connection) = connected.map_err(|error| {
            let text = describe(&error);
            let kind = match error.code().map(|code| &code.code()[..2]) {
                Some("53" | "57") => Kind::Retry,
                Some(_) => Kind::Blocked,
                // The library has no kinds of errors, and only these texts.
                None if [
                    "invalid configuration",
                    "authentication error",
                    "server does not support TLS",
                ]
                .iter()
                .any(|known| text.contains(known)) =>
                {
                    Kind::Blocked
                }
                None => kind_of_connect(&error),
            };
            Failure::new(kind, text)
        })?;
        let connection = AbortOnDropHandle::new(tokio::spawn(connection));
        Ok(Session {
            insert: self.settings.table.open(&client).await?,
            client,
            _connection: connection,
        })
    }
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
        // A trigger has raised an exception.
        (_, "P0") => Kind::Doubtful,
        (_, "22" | "23" | "44" | "54") => Kind::Rejected,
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
            (&["22P02", "22P05", "23502", "23514", "54000"][..], Kind::Rejected),
            (&["42P01", "42703", "42501", "28P01"], Kind::Blocked),
            (
                &["25006", "40P01", "53100", "57P01", "08P01", "XX000"],
                Kind::Retry,
            ),
        ] {
            codes
                .iter()
                .for_each(|code| assert_eq!(kind_of(code, true, true), kind, "{code}"));
        }
        assert_eq!(kind_of("23502", false, false), Kind::Blocked);
        assert_eq!(kind_of("23514", true, false), Kind::Doubtful);
    }
}
