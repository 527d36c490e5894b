//! The trait that admin statements implement, and the context that they run in.

use super::context::AdminContext;
use super::error::AdminError;
use super::result::{Answer, Column};
use quorate_model::disk::of_copies;
use quorate_model::postgres::CollationMismatch;
use quorate_model::{Applied, Command, DiskState, NodeId, OperationId, PartitionMap};
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// How long a statement waits for a read barrier before it uses the local map.
pub const FRESH_LIMIT: Duration = Duration::from_secs(2);
/// Notices that may wait to be sent to one client.
pub const NOTICE_QUEUE: usize = 16;

#[async_trait::async_trait]
pub trait Order: Debug + Send + Sync {
    /// Empty if the result is only a command tag.
    fn columns(&self) -> &'static [Column];
    async fn run(&self, session: &Session) -> Result<Answer, AdminError>;
}

/// A NoticeResponse, sent while the statement runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    pub severity: &'static str,
    pub code: &'static str,
    pub message: String,
    pub hint: Option<String>,
}

/// The connection that a statement runs in.
pub struct Session {
    pub context: Arc<dyn AdminContext>,
    pub user: String,
    pub notices: mpsc::Sender<Notice>,
}

impl Session {
    /// The map after a read barrier. Without a leader, warns and returns the local map.
    pub async fn fresh_map(&self) -> Arc<PartitionMap> {
        let caught_up = tokio::time::timeout(FRESH_LIMIT, self.context.read_barrier()).await;
        if !matches!(caught_up, Ok(Ok(()))) {
            let node = self.context.node();
            self.tell(Notice {
                severity: "WARNING",
                code: "01000",
                message: format!("no leader could be reached; the state known to {node} may be stale"),
                hint: None,
            })
            .await;
        }
        self.context.map()
    }

    /// Nodes eligible for a new replica, and nodes whose disks are nearly full.
    pub async fn room(&self) -> (BTreeSet<NodeId>, BTreeSet<NodeId>) {
        let mut usable = self.context.usable_nodes();
        let mut scarce = BTreeSet::new();
        for (node, disks) in self.context.disks().await {
            match of_copies(&disks).map(|disk| &disk.state) {
                None | Some(DiskState::Well) => {}
                Some(DiskState::NearlyFull) => _ = scarce.insert(node),
                Some(DiskState::Full | DiskState::Failing(_)) => _ = usable.remove(&node),
            }
        }
        (usable, scarce)
    }

    /// Proposes a command and writes the audit log line. `what` must not contain secrets.
    pub async fn propose(&self, what: &str, command: Command) -> Result<Applied, AdminError> {
        let result = self.context.propose(command).await.map_err(AdminError::from);
        match &result {
            Ok(_) => tracing::info!(user = %self.user, order = %what, "admin order carried out"),
            Err(e) => {
                tracing::info!(user = %self.user, order = %what, code = e.code, reason = %e.message, "admin order refused");
            }
        }
        result
    }

    /// Proposes a command that starts an operation. An idempotency key starts at most one.
    pub async fn propose_once(
        &self,
        what: &str,
        key: Option<&String>,
        command: Command,
    ) -> Result<Applied, AdminError> {
        let command = match key {
            Some(key) => Command::Keyed { key: key.clone(), command: Box::new(command) },
            None => command,
        };
        self.propose(what, command).await
    }

    pub async fn notice(&self, message: String) {
        self.tell(Notice { severity: "NOTICE", code: "00000", message, hint: None }).await;
    }

    pub async fn warn_of(&self, mismatches: impl IntoIterator<Item = CollationMismatch>) {
        for mismatch in mismatches {
            let (message, hint) = (mismatch.to_string(), Some(mismatch.hint()));
            self.tell(Notice { severity: "WARNING", code: "01000", message, hint }).await;
        }
    }

    async fn tell(&self, notice: Notice) {
        // Fails only if the client has disconnected.
        let _ = self.notices.send(notice).await;
    }

    /// Returns the id of the new operation, with a notice on how to wait for it.
    pub async fn begun(&self, tag: &'static str, applied: Applied) -> Result<Answer, AdminError> {
        let Applied::Operation { id, .. } = applied else {
            return Err(AdminError::new("XX000", format!("the map answered {tag} with {applied:?}")));
        };
        self.notice(format!("operation {id} has begun; WAIT OPERATION {id} follows it to its end")).await;
        Ok(operation_answer(tag, id))
    }
}

/// Columns of every statement that starts an operation.
pub const OPERATION_COLUMNS: &[Column] =
    &[super::result::text("operation", "The id to pass to `WAIT OPERATION`.")];

fn operation_answer(tag: &'static str, id: OperationId) -> Answer {
    Answer::Rows { tag, columns: OPERATION_COLUMNS, rows: vec![vec![id.to_string().into()]] }
}
