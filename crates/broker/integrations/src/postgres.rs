//! The target `postgres`: one transaction inserts the rows of a batch.

mod address;
mod cancel;
mod connection;
mod errors;
mod hosts;
mod rows;
mod schema;
mod statements;
mod table;
mod value;

use std::sync::Arc;
use std::time::Duration;

use cluster::timeout_despite_stall;
use config::{Integration, OnConflict};
use futures_util::future::{BoxFuture, join};
use metrics::Counter;
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::definition::{Mistake, Open, or_default};
use crate::failure::{Failure, Kind, Outcome};
use crate::message::Message;
use crate::metrics::Counters;
use crate::secrets::without_secrets;
use crate::target::{BATCH_MESSAGES, Target};
use connection::PostgresConnection;
use table::Table;

const CANCEL_TIMEOUT: Duration = Duration::from_secs(5);

struct Settings {
    server: tokio_postgres::Config,
    tls: MakeRustlsConnect,
    table: Table,
    batch_max: usize,
    timeout: Duration,
}

pub(crate) fn prepare(name: &str, entry: &Integration) -> Result<(String, Open), Mistake> {
    let (server, tls) = address::parse(entry)?;
    let settings = Arc::new(Settings {
        server,
        tls: MakeRustlsConnect::new(tls),
        table: Table::of(entry)?,
        batch_max: or_default(entry.batch_max, BATCH_MESSAGES),
        timeout: entry.timeout.get(),
    });
    let name = name.to_owned();
    let open = move || {
        let postgres = Postgres {
            settings: Arc::clone(&settings),
            connection: Mutex::new(None),
            rows_skipped: Counters::new(&name).rows_skipped,
        };
        Box::new(postgres) as Box<dyn Target>
    };
    Ok((without_secrets(&entry.url), Box::new(open)))
}

struct Postgres {
    settings: Arc<Settings>,
    /// The lanes take turns. A statement takes the connection out, so a cancelled one closes it.
    connection: Mutex<Option<PostgresConnection>>,
    rows_skipped: Counter,
}

/// A connection with a running statement. Dropping it cancels the statement: a server that waits
/// for a lock does not notice a closed connection, so retries would use up all of its connections.
struct InUse<'a> {
    connection: Option<PostgresConnection>,
    settings: &'a Arc<Settings>,
}

impl Drop for InUse<'_> {
    fn drop(&mut self) {
        let (Some(connection), Ok(runtime)) = (self.connection.take(), Handle::try_current()) else {
            return;
        };
        let settings = Arc::clone(self.settings);
        runtime.spawn(async move {
            let token = connection.client.cancel_token();
            let cancelling = cancel::cancel(&token, &settings.server, &settings.tls);
            // PgBouncer passes the request on only while the connection is open. The next attempt
            // reports a server that does not answer.
            let _ = timeout_despite_stall(
                CANCEL_TIMEOUT,
                join(cancelling, connection.client.batch_execute("")),
            )
            .await;
            drop(connection);
        });
    }
}

impl Target for Postgres {
    fn batch_max(&self) -> usize {
        self.settings.batch_max
    }

    fn send<'a>(&'a self, batch: &'a [Arc<Message>]) -> BoxFuture<'a, Vec<Outcome>> {
        Box::pin(async move {
            let mut outcomes = vec![Outcome::Untried; batch.len()];
            if let Err(failure) = self.insert(batch, &mut outcomes).await {
                let failed = Outcome::from(failure.shared_by(batch.len()));
                for outcome in outcomes
                    .iter_mut()
                    .filter(|outcome| matches!(outcome, Outcome::Untried))
                {
                    *outcome = failed.clone();
                }
            }
            outcomes
        })
    }

    fn preview(&self, message: &Message) -> Result<String, String> {
        self.settings.table.preview(message)
    }

    fn check(&self) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(self.insert(&[], &mut []))
    }
}

impl Postgres {
    /// Inserts within the time limit, on a new connection if there is none.
    async fn insert(&self, batch: &[Arc<Message>], outcomes: &mut [Outcome]) -> Result<(), Failure> {
        let settings = &self.settings;
        let mut slot = self.connection.lock().await;
        let mut kind_of_silence = Kind::Unavailable;
        let inserting = async {
            let connection = match slot.take().filter(|connection| !connection.client.is_closed()) {
                Some(connection) => connection,
                None => PostgresConnection::open(settings).await?,
            };
            kind_of_silence = Kind::Busy;
            let mut in_use = InUse {
                connection: None,
                settings,
            };
            let connection = in_use.connection.insert(connection);
            let result = connection.insert(&settings.table, batch, outcomes).await;
            let idle = in_use.connection.take();
            // A failure closes the connection, whose server may no longer be the primary.
            let skipped = result?;
            *slot = idle;
            if settings.table.on_conflict != OnConflict::DeadLetter {
                self.rows_skipped.increment(skipped);
            }
            Ok(())
        };
        let limit = settings.timeout;
        let result = timeout_despite_stall(limit, inserting).await;
        result.unwrap_or_else(|_| {
            Err(Failure::new(
                kind_of_silence,
                format!("no answer within {limit:?}"),
            ))
        })
    }
}
