//! Requests between proxies (`Service::Proxy`), and a gate's answers to them.

use crate::config::FATE_BARRIER_DEADLINE;
use crate::gate::queries::{Fate, RoleRecord};
use crate::gate::{Gate, Gates, Passing};
use quorate_model::{DatabaseId, Epoch};
use quorate_transport::{Fault, decode, encode};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Question {
    /// Reads a login role. `name` is the database's name inside its instance.
    Role { database: DatabaseId, role: String, name: String },
    /// A client asked another node to cancel a session that entered here.
    Cancel { pid: i32, secret: Vec<u8> },
    /// Cancel what a backend here is doing.
    CancelBackend { database: DatabaseId, pid: i32, secret: u32 },
    /// The outcome of a transaction from the term of `since`. The primary must be in the term of `epoch` or
    /// later.
    Fate { database: DatabaseId, epoch: Epoch, since: Epoch, id: u64 },
    /// Replaces this node's server connections to the database.
    Reconnect { database: DatabaseId },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Reply {
    Role(Option<RoleRecord>),
    /// The gate is not open here.
    NotOpen(String),
    Done,
    Fate(Fate),
}

impl Reply {
    pub fn parse(bytes: &[u8]) -> Result<Reply, Fault> {
        // Older nodes omit the settings at the end of a role record.
        decode(bytes).or_else(|fault| decode(&[bytes, &encode(&"")].concat()).map_err(|_| fault))
    }
}

/// Answers from the local primary. Like any result, the answer needs a lease or confirmation.
pub async fn answer(gates: &Gates, question: Question) -> Reply {
    let database = match &question {
        Question::Role { database, .. } | Question::Fate { database, .. } => *database,
        Question::Cancel { .. } | Question::CancelBackend { .. } | Question::Reconnect { .. } => {
            return Reply::Done;
        }
    };
    let Some(gate) = gates.find(database) else {
        return Reply::NotOpen("there is no replica of this database here".to_owned());
    };
    let passing = match gate.passing() {
        Ok(passing) => passing,
        Err(why) => return Reply::NotOpen(why.to_string()),
    };
    let generation = passing.generation;
    match ask(&gate, passing, question).await {
        Ok(reply) if gate.vouches(generation, Instant::now()).await => reply,
        Ok(_) => {
            Reply::NotOpen("the primary has neither a lease nor a confirmation from its voters".to_owned())
        }
        Err(why) => Reply::NotOpen(why),
    }
}

async fn ask(gate: &Gate, passing: Passing, question: Question) -> Result<Reply, String> {
    let Passing { generation, epoch: open, socket } = passing;
    let silent = |error| {
        tracing::info!(database = %gate.database(), %error, "a primary did not answer its gate");
        "the server does not answer".to_owned()
    };
    match question {
        Question::Role { role, name, .. } => {
            gate.control.role(generation, &socket, &role, &name).await.map(Reply::Role).map_err(silent)
        }
        Question::Fate { epoch, .. } if open.reign() < epoch.reign() => {
            Err("the gate is open in an older epoch only".to_owned())
        }
        Question::Fate { since, id, .. } => {
            let fate = gate.control.fate(generation, &socket, since, id).await.map_err(silent)?;
            // Commits from before a promotion were on a quorum when the gate opened. Barriers for them would
            // serialise the many sessions that ask after a failover.
            if fate == Fate::CommittedHere
                && !gate.control.barrier(generation, &socket, FATE_BARRIER_DEADLINE).await
            {
                return Err("a barrier behind the transaction did not pass".to_owned());
            }
            Ok(Reply::Fate(fate))
        }
        Question::Cancel { .. } | Question::CancelBackend { .. } | Question::Reconnect { .. } => {
            Ok(Reply::Done)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_is_read_by_the_version_before_and_after() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        struct FormerRecord(Option<String>, bool, bool, bool);
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        enum Former {
            Role(Option<FormerRecord>),
        }
        let former = || Former::Role(Some(FormerRecord(Some("p".into()), false, true, true)));
        let record = |settings: &str| RoleRecord {
            password: Some("p".into()),
            expired: false,
            may_log_in: true,
            may_connect: true,
            settings: settings.into(),
        };
        let is = |reply: Result<Reply, Fault>, expected: Option<RoleRecord>| matches!(reply, Ok(Reply::Role(r)) if r == expected);
        let ours = encode(&Reply::Role(Some(record("a"))));
        assert_eq!(decode(&ours), Ok(former()));
        assert!(is(Reply::parse(&ours), Some(record("a"))));
        assert!(is(Reply::parse(&encode(&former())), Some(record(""))));
        assert!(is(Reply::parse(&encode(&Former::Role(None))), None));
        assert!(Reply::parse(&[]).is_err() && Reply::parse(&[77]).is_err());
    }
}
