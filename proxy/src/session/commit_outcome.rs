//! Resolves a commit whose reply was lost: asks the next primary and answers the client accordingly.

use super::context::ProxyContext;
use super::primary_watcher::PrimaryWatcher;
use super::{ClientSession, Flow, aborted, stopping};
use crate::gate::queries::XactStatus;
use crate::protocol::requests::Committing;
use crate::route::{Primary, Target};
use crate::rpc::GetXactStatus;
use metrics::counter;
use quorate_model::SqlError;
use std::fmt::Display;
use tokio::time::Instant;

/// Replies lost with their primary, by `outcome`: committed, aborted, repeated, unknown.
pub const LOST_ANSWERS: &str = "quorate_lost_answers_total";

enum Resolution {
    Committed,
    Aborted,
    /// Why it is not known.
    Unknown(String),
}

impl ProxyContext {
    /// The outcome of a transaction that was committing at `from`. Retries up to `until`.
    async fn query_xact_status(&self, target: &Target, from: Primary, id: u64, until: Instant) -> Resolution {
        let mut follow = PrimaryWatcher::new(self, target, until);
        let unknown = |error: SqlError| {
            Resolution::Unknown(
                [Some(error.message), error.detail].into_iter().flatten().collect::<Vec<_>>().join(". "),
            )
        };
        loop {
            let primary = match follow.primary().await {
                Ok(primary) => primary,
                Err(error) => return unknown(error),
            };
            let (database, since) = (target.database, from.entered);
            let question = GetXactStatus { database, epoch: primary.epoch, since, id };
            let reply = tokio::select! {
                reply = self.ask(primary.node, question) => reply,
                () = follow.moved(primary) => Err("the primary moved".to_owned()),
            };
            let why = match reply {
                Ok(XactStatus::Committed | XactStatus::CommittedHere) => {
                    return Resolution::Committed;
                }
                Ok(XactStatus::Aborted) => return Resolution::Aborted,
                Ok(XactStatus::Unknown) => {
                    return Resolution::Unknown(
                        "The primary does not know the transaction any more".to_owned(),
                    );
                }
                Ok(XactStatus::InProgress) => "the transaction has not ended".to_owned(),
                Err(why) => why,
            };
            if let Err(error) = follow.again(why).await {
                return unknown(error);
            }
        }
    }
}

impl ClientSession {
    /// Determines the outcome of the commit in flight and answers the client. `rest` is the backend's withheld output.
    pub(super) async fn resolve(&mut self, committing: Committing, rest: &[u8], why: &str) -> Flow {
        let Committing { id, answer, kept_if_committed, kept_if_aborted } = committing;
        let until = Instant::now() + self.shared.config.hold;
        let told = tokio::select! {
            told = self.shared.query_xact_status(&self.target, self.primary, id, until) => told,
            () = self.relay.client_gone() => return Flow::End,
            () = self.shared.stop.cancelled() => {
                Resolution::Unknown(stopping().detail.unwrap_or_default())
            }
        };
        let (outcome, kept) = match told {
            Resolution::Committed => {
                let reply = self.spread_resolved(&answer[..]).await;
                let statements = self.relay.tracker.statements_in_flight(rest);
                self.relay.answer_with(&reply);
                self.relay.add_statements(statements);
                ("committed", kept_if_committed)
            }
            Resolution::Aborted if self.relay.handle.is_killed() => return self.end_as_killed().await,
            Resolution::Aborted => {
                self.relay.abort_with(aborted(why).bytes());
                ("aborted", kept_if_aborted)
            }
            Resolution::Unknown(reason) => return self.unknown(why, Some(reason), kept_if_aborted).await,
        };
        counter!(LOST_ANSWERS, "outcome" => outcome).increment(1);
        tracing::info!(database = %self.target.database, id, outcome, "the outcome of a lost commit was found");
        match kept {
            None => Flow::Continue,
            Some(kept) => self.lost_state(why, &kept).await,
        }
    }

    /// Reports that the request may or may not have committed.
    pub(super) async fn unknown(&mut self, why: &str, reason: Option<String>, kept: Option<String>) -> Flow {
        counter!(LOST_ANSWERS, "outcome" => "unknown").increment(1);
        let error = unknown(why, reason);
        match kept {
            None if self.relay.handle.is_killed() => {
                self.ends_with_server(error.fatal()).await;
                Flow::End
            }
            None => {
                self.relay.abort_with(error.bytes());
                Flow::Continue
            }
            Some(kept) => {
                let detail = error.detail.clone().unwrap_or_default();
                let error = error
                    .fatal()
                    .detail(format!("{detail} The session also held state that cannot be moved: {kept}."));
                self.ends_with_server(error).await;
                Flow::End
            }
        }
    }

    /// Ends the session because its state cannot be restored.
    pub(super) async fn lost_state(&mut self, why: &str, kept: &str) -> Flow {
        let error = SqlError::shutdown(format!("the session's server is gone: {why}"))
            .fatal()
            .detail(format!("The session held state that cannot be moved: {kept}."))
            .hint("Connect again and recreate the session's state.");
        self.ends_with_server(error).await;
        Flow::End
    }
}

fn unknown(why: impl Display, reason: Option<String>) -> SqlError {
    let mut detail =
        "The outcome of the statement that was running is unknown: it may have been committed or not."
            .to_owned();
    if let Some(reason) = reason {
        detail += &format!(" {}.", reason.trim_end_matches('.'));
    }
    SqlError::unknown_outcome(format!("the session's server is gone: {why}"))
        .detail(detail)
        .hint("Ask the database whether the change is there before repeating it.")
}
