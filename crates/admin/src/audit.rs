//! Audit records: each is logged at once, and stored in the map as soon as that can be changed.

use super::auth::{AdminCaller, TOKEN_PREFIX};
use super::context::AdminContext;
use super::language::lexer::{AdminToken, Lexeme};
use super::language::quote;
use super::result::{ResultValue, StatementResult};
use super::statement::OPERATION_COLUMNS;
use quorate_model::access::{AuditOutcome, AuditRecord, MAX_AUDIT_RECORDS};
use quorate_model::{AccessCommand, Command, OperationId, SqlError};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

/// How long a statement's result waits for its record, so that the next SHOW EVENTS has it.
const PATIENCE: Duration = Duration::from_millis(500);
/// Of a recorded statement.
const MAX_CHARS: usize = 300;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub struct AuditLog {
    context: Arc<dyn AdminContext>,
    /// For records that wait for a majority. Further ones are in the log only.
    slots: Arc<Semaphore>,
}

/// The record of a statement that runs. If it is dropped, it was interrupted.
pub struct AuditEntry {
    log: Arc<AuditLog>,
    record: Option<AuditRecord>,
}

impl AuditLog {
    pub fn new(context: Arc<dyn AdminContext>) -> Arc<AuditLog> {
        Arc::new(AuditLog { context, slots: Arc::new(Semaphore::new(MAX_AUDIT_RECORDS)) })
    }

    pub fn begin(self: &Arc<Self>, caller: &AdminCaller, statement: &str, is_minor: bool) -> AuditEntry {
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
            is_minor,
        };
        AuditEntry { log: self.clone(), record: Some(record) }
    }

    fn write(&self, mut record: AuditRecord) -> Option<JoinHandle<()>> {
        let context = self.context.clone();
        record.took_ms = context.now_ms().saturating_sub(record.at_ms);
        let AuditRecord { operator, client, statement, outcome, took_ms, .. } = &record;
        tracing::info!(operator, client, statement, outcome = outcome.to_string(), took_ms, "order");
        let slot = self.slots.clone().try_acquire_owned().ok()?;
        let command = Command::Access(AccessCommand::RecordOrder(record));
        let recording = async move {
            let _slot = slot;
            while !context.map().nodes.is_empty() && context.propose(command.clone()).await.is_err() {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        };
        // There is none while the daemon ends.
        Some(tokio::runtime::Handle::try_current().ok()?.spawn(recording))
    }
}

impl AuditEntry {
    pub async fn end(mut self, outcome: AuditOutcome) {
        if let Some(recording) =
            self.record.take().and_then(|record| self.log.write(AuditRecord { outcome, ..record }))
        {
            let _ = tokio::time::timeout(PATIENCE, recording).await;
        }
    }
}

impl Drop for AuditEntry {
    fn drop(&mut self) {
        if let Some(record) = self.record.take() {
            self.log.write(record);
        }
    }
}

pub fn outcome(result: &Result<StatementResult, SqlError>) -> AuditOutcome {
    match result {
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

/// The statement on one line, without comments and secrets.
pub fn recorded_text(lexemes: &[Lexeme]) -> String {
    let is_word =
        |at: usize, word: &str| lexemes.get(at).is_some_and(|lexeme| lexeme.raw.eq_ignore_ascii_case(word));
    let mut text = String::new();
    for (at, lexeme) in lexemes.iter().enumerate() {
        let before = at.checked_sub(1).map(|before| &lexemes[before].token);
        let is_attached = matches!(lexeme.token, AdminToken::Symbol('.' | ',' | ')'))
            || matches!(before, None | Some(AdminToken::Symbol('.' | '(')));
        text += if is_attached { "" } else { " " };
        text += &match &lexeme.token {
            // Somebody may give a token in the place of its id, which has nine characters.
            _ if at == 2 && is_word(0, "drop") && is_word(1, "token") && lexeme.raw.len() != 9 => {
                "…".to_owned()
            }
            AdminToken::Word(text) | AdminToken::Quoted(text) | AdminToken::Text(text)
                if text.contains(TOKEN_PREFIX) =>
            {
                "…".to_owned()
            }
            AdminToken::Text(_) if is_word(at.wrapping_sub(1), "password") => "'…'".to_owned(),
            AdminToken::Text(_) if is_word(at.wrapping_sub(1), "token") && is_word(1, "region") => {
                "'…'".to_owned()
            }
            AdminToken::Text(text) if text.to_ascii_uppercase().contains("AGE-SECRET-KEY-") => {
                "'…'".to_owned()
            }
            AdminToken::Text(text) => quote::text(text),
            AdminToken::Quoted(name) => quote::name(name),
            _ => lexeme.raw.clone(),
        };
    }
    one_line(&text)
}

pub fn one_line(text: &str) -> String {
    let mut line =
        String::from_iter(text.chars().take(MAX_CHARS).map(|c| if c.is_control() { ' ' } else { c }));
    line.extend(text.chars().nth(MAX_CHARS).map(|_| '…'));
    line
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::language::lexer::lex;

    #[test]
    fn a_record_has_no_secret_and_one_line() {
        let text = |statement| recorded_text(&lex(statement).unwrap());
        assert_eq!(text("alter server s Password /* was 'old' */\n 'new'"), "alter server s Password '…'");
        assert_eq!(text("RECOVERY KEY '# made today\nAGE-SECRET-KEY-1X'"), "RECOVERY KEY '…'");
        assert_eq!(text("DROP API TOKEN quorate_api_ci_5f03"), "DROP API TOKEN …");
        assert_eq!(text("GRANT SUPERUSER ON s.d REASON 'a\nb'"), "GRANT SUPERUSER ON s.d REASON 'a b'");
        assert_eq!(
            [text("DROP TOKEN t5f03a1c9"), text("DROP TOKEN \"a-long-secret\"")],
            ["DROP TOKEN t5f03a1c9", "DROP TOKEN …"]
        );
    }
}
