//! Audit records of operators. Each goes to the trail. A change is also logged, and its beginning is stored in the map
//! for `SHOW EVENTS`.

use super::auth::AdminCaller;
use super::context::AdminContext;
use super::result::{ResultValue, StatementResult};
use super::secrets::looks_secret;
use super::statement::OPERATION_COLUMNS;
use quorate_audit::{AuditEvent, AuditKind, AuditTrail};
use quorate_model::access::{AuditOutcome, AuditRecord, MAX_AUDIT_RECORDS};
use quorate_model::{AccessCommand, Command, OperationId, SqlError};
use quorate_proxy::sql::secrets::HIDDEN;
use quorate_tasks::spawn_once_on;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

/// How long a statement's result waits for its record, so that the next SHOW EVENTS has it.
const PATIENCE: Duration = Duration::from_millis(500);
/// The length of a statement in the map, and of other texts on one line.
const MAX_CHARS: usize = 300;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub struct AuditLog {
    context: Arc<dyn AdminContext>,
    /// For records that wait for a majority. Further ones do not reach the map.
    slots: Arc<Semaphore>,
}

/// The record of a statement that runs. If it is dropped, it was interrupted.
pub struct AuditEntry {
    log: Arc<AuditLog>,
    kind: AuditKind,
    record: Option<AuditRecord>,
}

impl AuditLog {
    pub fn new(context: Arc<dyn AdminContext>) -> Arc<AuditLog> {
        Arc::new(AuditLog { context, slots: Arc::new(Semaphore::new(MAX_AUDIT_RECORDS)) })
    }

    fn record(&self, event: AuditEvent) -> bool {
        self.context.audit_trail().is_none_or(|trail| trail.record(event))
    }

    async fn until_copied(&self, limit: Duration) -> bool {
        let Some(trail) = self.context.audit_trail() else { return true };
        trail.until_copied(limit).await
    }

    /// Records a statement that has not run, because it does not parse or its login has ended.
    pub fn record_refusal(&self, caller: &AdminCaller, statement: &str, error: &SqlError) {
        self.record(event(AuditKind::Refused, caller, statement, &format!("failed: {}", error.code)));
    }

    pub async fn record_read(&self, caller: &AdminCaller, statement: &str) {
        tracing::info!(operator = caller.name, client = caller.client(), statement, "an operator reads");
        self.record(event(AuditKind::Read, caller, statement, "allowed"));
        self.until_copied(AuditTrail::START_WAIT).await;
    }

    pub async fn begin(
        self: &Arc<Self>,
        caller: &AdminCaller,
        statement: &str,
        kind: AuditKind,
    ) -> AuditEntry {
        // The daemon may end before the statement does.
        tracing::info!(operator = caller.name, client = caller.client(), statement, "an order begins");
        let record = AuditRecord {
            id: 0,
            at_ms: self.context.now_ms(),
            took_ms: 0,
            node: self.context.node(),
            operator: caller.name.clone(),
            client: caller.client(),
            statement: statement.to_owned(),
            outcome: AuditOutcome::Interrupted,
            is_minor: kind != AuditKind::Change,
        };
        let entry = AuditEntry { log: self.clone(), kind, record: Some(record) };
        if kind != AuditKind::Refused {
            self.record(event(kind, caller, statement, "started"));
            self.until_copied(AuditTrail::START_WAIT).await;
        }
        entry
    }

    fn write(&self, mut record: AuditRecord) -> Option<JoinHandle<()>> {
        let context = self.context.clone();
        record.took_ms = context.now_ms().saturating_sub(record.at_ms);
        let AuditRecord { operator, client, statement, outcome, took_ms, .. } = &record;
        tracing::info!(operator, client, statement, outcome = outcome.to_string(), took_ms, "order");
        record.statement = one_line(&record.statement);
        let slot = self.slots.clone().try_acquire_owned().ok()?;
        let command = Command::Access(AccessCommand::RecordOrder(record));
        let recording = async move {
            let _slot = slot;
            while !context.map().nodes.is_empty() && context.propose(command.clone()).await.is_err() {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        };
        // There is no runtime while the daemon ends.
        Some(spawn_once_on("admin.record_order", &tokio::runtime::Handle::try_current().ok()?, recording))
    }
}

impl AuditEntry {
    /// Shows the values that the statement's success has proved to be public.
    pub fn set_statement(&mut self, statement: &str) {
        if let Some(record) = &mut self.record {
            statement.clone_into(&mut record.statement);
        }
    }

    /// Returns whether the record has reached a second node.
    pub async fn end(mut self, outcome: AuditOutcome) -> bool {
        let Some(record) = self.record.take() else { return true };
        let record = AuditRecord { outcome, ..record };
        let is_queued = self.log.record(event_of(self.kind, &record));
        let in_map = async {
            if let Some(recording) = self.log.write(record) {
                let _ = tokio::time::timeout(PATIENCE, recording).await;
            }
        };
        let ((), is_copied) = tokio::join!(in_map, self.log.until_copied(AuditTrail::RESULT_WAIT));
        is_queued && is_copied
    }
}

impl Drop for AuditEntry {
    fn drop(&mut self) {
        if let Some(record) = self.record.take() {
            self.log.record(event_of(self.kind, &record));
            self.log.write(record);
        }
    }
}

fn event(kind: AuditKind, caller: &AdminCaller, statement: &str, outcome: &str) -> AuditEvent {
    AuditEvent {
        operator: caller.name.clone(),
        client: caller.client(),
        statement: statement.to_owned(),
        ..AuditEvent::new(kind, outcome)
    }
}

fn event_of(kind: AuditKind, record: &AuditRecord) -> AuditEvent {
    AuditEvent {
        operator: record.operator.clone(),
        client: record.client.clone(),
        statement: record.statement.clone(),
        ..AuditEvent::new(kind, &record.outcome.to_string())
    }
}

/// Records an attempt to log in at a port. `refusal` is the SQLSTATE of a failure.
pub fn record_login(context: &dyn AdminContext, caller: &AdminCaller, port: &str, refusal: Option<&str>) {
    let Some(trail) = context.audit_trail() else { return };
    let attempt = match refusal {
        None => event(AuditKind::Login, caller, "", "done"),
        Some(code) => event(AuditKind::FailedLogin, caller, "", &format!("failed: {code}")),
    };
    let operator = if looks_secret(&caller.name) { HIDDEN.to_owned() } else { one_line(&caller.name) };
    trail.record(AuditEvent { operator, target: port.to_owned(), ..attempt });
}

pub fn outcome(result: &Result<StatementResult, SqlError>, statement: &str) -> AuditOutcome {
    match result {
        Err(error) if error.code == SqlError::UNKNOWN_COMPLETION => {
            AuditOutcome::Failed(format!("{} unconfirmed, and may have taken effect", error.code))
        }
        // The message may repeat what the statement's record hides.
        Err(error) if statement.contains(HIDDEN) => AuditOutcome::Failed(error.code.to_string()),
        Err(error) => AuditOutcome::Failed(one_line(&format!("{} {}", error.code, error.message))),
        Ok(StatementResult::Rows { columns, rows, .. }) if *columns == OPERATION_COLUMNS => {
            let id = match rows.first().and_then(|row| row.first()) {
                Some(ResultValue::Text(id)) => id.strip_prefix("op").and_then(|number| number.parse().ok()),
                _ => None,
            };
            id.map_or(AuditOutcome::Done, |id| AuditOutcome::Began(OperationId(id)))
        }
        Ok(_) => AuditOutcome::Done,
    }
}

pub fn one_line(text: &str) -> String {
    let mut line =
        String::from_iter(text.chars().take(MAX_CHARS).map(|c| if c.is_control() { ' ' } else { c }));
    line.extend(text.chars().nth(MAX_CHARS).map(|_| '…'));
    line
}
