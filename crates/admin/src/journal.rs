//! Records each order in the log, and in the map as soon as that can be changed.

use super::auth::AdminCaller;
use super::context::AdminContext;
use super::permission::one_line;
use super::result::{ResultValue, StatementResult};
use super::statement::OPERATION_COLUMNS;
use quorate_model::access::{MAX_ORDERS, OrderOutcome, OrderRecord};
use quorate_model::{AccessCommand, Command, OperationId, SqlError};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

/// How long an order's result waits for its record, so that the next SHOW EVENTS has it.
const PATIENCE: Duration = Duration::from_millis(500);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub struct Journal {
    context: Arc<dyn AdminContext>,
    /// For records that wait for a majority. Further ones are in the log only.
    places: Arc<Semaphore>,
}

/// An order that runs. If it is dropped, it was interrupted.
pub struct JournalEntry {
    journal: Arc<Journal>,
    record: Option<OrderRecord>,
}

impl Journal {
    pub fn new(context: Arc<dyn AdminContext>) -> Arc<Journal> {
        Arc::new(Journal { context, places: Arc::new(Semaphore::new(MAX_ORDERS)) })
    }

    pub fn begin(self: &Arc<Self>, caller: &AdminCaller, statement: &str, is_minor: bool) -> JournalEntry {
        // The daemon may end before the order does.
        tracing::info!(operator = caller.name, client = caller.client(), statement, "an order begins");
        let record = OrderRecord {
            id: 0,
            at_ms: self.context.now_ms(),
            took_ms: 0,
            node: self.context.node(),
            operator: caller.name.clone(),
            client: caller.client(),
            statement: statement.to_owned(),
            outcome: OrderOutcome::Interrupted,
            is_minor,
        };
        JournalEntry { journal: self.clone(), record: Some(record) }
    }

    fn write(&self, mut record: OrderRecord) -> Option<JoinHandle<()>> {
        let context = self.context.clone();
        record.took_ms = context.now_ms().saturating_sub(record.at_ms);
        let OrderRecord { operator, client, statement, outcome, took_ms, .. } = &record;
        tracing::info!(operator, client, statement, outcome = outcome.to_string(), took_ms, "order");
        let place = self.places.clone().try_acquire_owned().ok()?;
        let command = Command::Access(AccessCommand::RecordOrder(record));
        let recording = async move {
            let _place = place;
            while !context.map().nodes.is_empty() && context.propose(command.clone()).await.is_err() {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        };
        // There is none while the daemon ends.
        Some(tokio::runtime::Handle::try_current().ok()?.spawn(recording))
    }
}

impl JournalEntry {
    pub async fn end(mut self, outcome: OrderOutcome) {
        if let Some(recording) =
            self.record.take().and_then(|record| self.journal.write(OrderRecord { outcome, ..record }))
        {
            let _ = tokio::time::timeout(PATIENCE, recording).await;
        }
    }
}

impl Drop for JournalEntry {
    fn drop(&mut self) {
        if let Some(record) = self.record.take() {
            self.journal.write(record);
        }
    }
}

pub fn outcome(result: &Result<StatementResult, SqlError>) -> OrderOutcome {
    match result {
        Err(error) => OrderOutcome::Failed(one_line(&format!("{} {}", error.code, error.message))),
        Ok(StatementResult::Rows { columns, rows, .. }) if *columns == OPERATION_COLUMNS => {
            let id = match rows.first().and_then(|row| row.first()) {
                Some(ResultValue::Text(id)) => id.strip_prefix("op").and_then(|number| number.parse().ok()),
                _ => None,
            };
            id.map_or(OrderOutcome::Done, |id| OrderOutcome::Began(OperationId(id)))
        }
        Ok(_) => OrderOutcome::Done,
    }
}
