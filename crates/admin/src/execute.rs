//! The only way to run a statement: with the check of its role and feature, its audit record and its time limit.

use crate::audit::{self, AuditLog};
use crate::auth::AdminCaller;
use crate::context::AdminContext;
use crate::parser::ParsedStatement;
use crate::permission::Permission;
use crate::result::StatementResult;
use crate::revocation;
use crate::statement::StatementContext;
use futures::future::BoxFuture;
use quorate_model::access::AuditOutcome;
use quorate_model::{OperatorRole, SqlError};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// A WAIT OPERATION that exceeds it can be repeated.
pub const STATEMENT_LIMIT: Duration = Duration::from_secs(6 * 3600);

pub struct Executor {
    context: Arc<dyn AdminContext>,
    audit: Option<Arc<AuditLog>>,
    /// The login of the node's file.
    file_user: String,
}

impl Executor {
    pub fn new(context: Arc<dyn AdminContext>, file_user: String) -> Executor {
        Executor { audit: Some(AuditLog::new(context.clone())), context, file_user }
    }

    /// For statements that the daemon repeats until they succeed. Their records would push the operators' out.
    pub fn of_daemon(context: Arc<dyn AdminContext>) -> Executor {
        Executor { context, audit: None, file_user: String::new() }
    }

    pub(crate) fn until_revoked<'a>(&'a self, caller: &'a AdminCaller) -> BoxFuture<'a, SqlError> {
        Box::pin(revocation::until_revoked(self.context.as_ref(), caller))
    }

    /// Notices go to `notices` while the statement runs. Dropping the future interrupts it.
    pub fn execute<'a>(
        &'a self,
        caller: &'a AdminCaller,
        parsed: &'a ParsedStatement,
        notices: mpsc::Sender<SqlError>,
    ) -> BoxFuture<'a, Result<StatementResult, SqlError>> {
        Box::pin(async move {
            let name = &caller.name;
            let Some(role) = caller.role(&self.context.map()) else {
                return Err(revocation::refusal(caller));
            };
            let Permission { role: needed, is_audited, feature } = parsed.permission(name);
            let is_denied = role < needed;
            let audit = self.audit.as_ref().filter(|_| is_audited || is_denied);
            let entry =
                audit.map(|log| log.begin(caller, &parsed.text, is_denied || needed == OperatorRole::Viewer));
            let context = self.context.clone();
            let user = name.clone();
            let file_user = self.file_user.clone();
            let session = StatementContext { context, user, role, file_user, notices };
            let run = async {
                if is_denied {
                    let needed = needed.name();
                    let role = role.name();
                    let message =
                        format!("permission denied: this takes the role {needed}, and \"{name}\" has {role}");
                    let hint = match caller.token {
                        Some(_) => "An admin can make another token with CREATE API TOKEN.",
                        None => "An admin can change that with ALTER OPERATOR.",
                    };
                    return Err(SqlError::permission_denied(message).hint(hint));
                }
                if feature.is_some() {
                    session.current_map().await?.require(feature, "this statement")?;
                }
                tokio::select! {
                    biased;
                    result = parsed.statement.run(&session) => result,
                    error = self.until_revoked(caller), if !parsed.statement.revokes_logins() => {
                        Err(error.detail("The statement was interrupted, and may have taken effect."))
                    }
                }
            };
            let result = tokio::time::timeout(STATEMENT_LIMIT, run).await.unwrap_or_else(|_| {
                Err(SqlError::cancelled("the statement took longer than the admin port allows")
                    .hint("SHOW OPERATIONS shows what is still running."))
            });
            if let Some(entry) = entry {
                entry.end(if is_denied { AuditOutcome::Denied } else { audit::outcome(&result) }).await;
            }
            result
        })
    }
}
