//! A connection to the server, and the two ways in which it inserts a batch.

use std::sync::Arc;
use std::time::Duration;

use config::OnConflict;
use tokio::time::Instant;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Error, SimpleQueryMessage};
use tokio_util::task::AbortOnDropHandle;

use super::Settings;
use super::errors::{failure_of, kind_of};
use super::hosts;
use super::rows::Rows;
use super::statements::Statements;
use super::table::Table;
use crate::failure::{Failure, Kind, Outcome};
use crate::message::Message;

/// Time after which the columns and keys are read again, since an operator may change them.
const DESCRIPTION_AGE_MAX: Duration = Duration::from_secs(1);
/// Time after a bad row for which no batch is tried as a whole.
const CAUTION: Duration = Duration::from_secs(1);

/// The number of a message among the rows, its SQLSTATE, the text, the column and the constraint.
type ReportedFailure = (usize, String, String, String, String);

/// A connection, and the statements for the table as it was at `described_at`.
pub(super) struct PostgresConnection {
    pub(super) client: Client,
    statements: Statements,
    described_at: Instant,
    cautious_until: Instant,
    _task: AbortOnDropHandle<Result<(), Error>>,
}

impl PostgresConnection {
    pub(super) async fn open(settings: &Settings) -> Result<Self, Failure> {
        let (client, task) = hosts::connect(settings).await?;
        Ok(Self {
            _task: task,
            statements: settings.table.open(&client).await?,
            client,
            described_at: Instant::now(),
            cautious_until: Instant::now(),
        })
    }

    async fn describe(&mut self, table: &Table) -> Result<(), Failure> {
        self.statements = table.open(&self.client).await?;
        self.described_at = Instant::now();
        Ok(())
    }

    /// Sets the outcomes, and returns the number of rows that were left out. After an error, only
    /// the outcomes of messages that do not fit the columns are set.
    pub(super) async fn insert(
        &mut self,
        table: &Table,
        batch: &[Arc<Message>],
        outcomes: &mut [Outcome],
    ) -> Result<u64, Failure> {
        if self.described_at.elapsed() >= DESCRIPTION_AGE_MAX {
            self.describe(table).await?;
        }
        // One statement cannot update a row twice.
        let updates = table.on_conflict == OnConflict::Update && !batch.is_empty();
        if updates || Instant::now() < self.cautious_until {
            return self.insert_one_by_one(table, batch, outcomes).await;
        }
        let rows = Rows::of(table, &self.statements.types, batch, outcomes);
        // A statement without a name also works through PgBouncer's transaction mode.
        let failure = match self
            .client
            .execute_typed(&self.statements.whole, &rows.parameters())
            .await
        {
            Ok(inserted) => {
                confirm(&rows, outcomes);
                return Ok((rows.len() as u64).saturating_sub(inserted));
            }
            Err(error) => failure_of(&error, table),
        };
        if rows.len() == 0 || matches!(failure.kind, Kind::Unavailable | Kind::Busy) {
            return Err(failure);
        }
        // A changed column may be the cause, so the rows are built again for the current types.
        self.describe(table).await?;
        match self.insert_one_by_one(table, batch, outcomes).await {
            // The server does not run the block, so the lane has to split the batch.
            Err(second) if second.kind == Kind::LikelyPermanent => Err(failure),
            result => result,
        }
    }

    async fn insert_one_by_one(
        &mut self,
        table: &Table,
        batch: &[Arc<Message>],
        outcomes: &mut [Outcome],
    ) -> Result<u64, Failure> {
        let rows = Rows::of(table, &self.statements.types, batch, outcomes);
        let report = self
            .run_block(&rows)
            .await
            .map_err(|error| failure_of(&error, table))?;
        let (skipped, failures): (u64, Vec<ReportedFailure>) =
            serde_json::from_str(&report).map_err(|error| {
                Failure::new(Kind::Blocked, format!("cannot read the server's report: {error}"))
            })?;
        confirm(&rows, outcomes);
        for (number, code, text, column, constraint) in failures {
            let kind = match kind_of(
                &code,
                column.is_empty() || table.fills(&column),
                !constraint.is_empty(),
            ) {
                // The server is there, so it is about the row.
                Kind::RetryableError => Kind::LikelyPermanent,
                kind => kind,
            };
            if let Some(place) = rows.places.get(number) {
                outcomes[*place] = Failure::new(kind, format!("{text} (SQLSTATE {code})")).into();
            }
            self.cautious_until = Instant::now() + CAUTION;
        }
        Ok(skipped)
    }

    /// Returns the block's report. After an error, the connection has to be closed.
    async fn run_block(&self, rows: &Rows) -> Result<String, Error> {
        let mut parameters = rows.parameters();
        parameters.push((&rows.ends, Type::INT4_ARRAY));
        parameters.push((&rows.absent, Type::BOOL_ARRAY));
        self.client.batch_execute("BEGIN").await?;
        self.client
            .query_typed(&self.statements.stage, &parameters)
            .await?;
        let answers = self.client.simple_query(&self.statements.one_by_one).await?;
        let report = answers.iter().find_map(|answer| match answer {
            SimpleQueryMessage::Row(row) => row.try_get(0).ok()?,
            _ => None,
        });
        Ok(report.unwrap_or_default().to_owned())
    }
}

fn confirm(rows: &Rows, outcomes: &mut [Outcome]) {
    for place in &rows.places {
        outcomes[*place] = Outcome::Done;
    }
}
