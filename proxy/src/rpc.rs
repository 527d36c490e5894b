//! Requests between proxies (`Service::Proxy`), and a gate's answers to them.

use crate::config::{CATALOG_WAIT, GATE_WAIT, XACT_STATUS_BARRIER_DEADLINE};
use crate::gate::queries::{RoleRecord, XactStatus};
use crate::gate::{Gate, Gates, OpenGate};
use crate::session_facts::{BackendFacts, SessionFacts, SessionFilter, SessionGrant};
use crate::sql::{Catalog, writes_nothing};
use quorate_model::{DatabaseId, Epoch, NodeId};
use quorate_throttle::Verdict;
use quorate_transport::{RpcError, decode, encode};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::Instant;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ProxyRequest {
    /// Reads a login role. `name` is the database's name inside its instance.
    Role {
        database: DatabaseId,
        role: String,
        name: String,
    },
    /// A client asked another node to cancel a session that entered here.
    Cancel {
        pid: i32,
        secret: Vec<u8>,
    },
    /// Cancel what a backend here is doing.
    CancelBackend {
        database: DatabaseId,
        pid: i32,
        secret: u32,
    },
    /// The outcome of a transaction from the term of `since`. The primary must be in the term of `epoch` or
    /// later.
    XactStatus {
        database: DatabaseId,
        epoch: Epoch,
        since: Epoch,
        id: u64,
    },
    /// Replaces this node's server connections to the database.
    Reconnect {
        database: DatabaseId,
    },
    /// [`ProxyRequest::Role`] for a login that counts against the database's limits. Since 0.5, like the next.
    Login {
        database: DatabaseId,
        role: String,
        name: String,
        session: u64,
    },
    /// Asks for the database's sessions that entered here.
    Sessions {
        database: DatabaseId,
    },
    /// Counts a login that has proved its password against the database's limits. Since 0.7, like those below.
    Admit {
        database: DatabaseId,
        session: u64,
    },
    /// Whether the instance that was open in the term of `epoch` still takes connections.
    StillServes {
        database: DatabaseId,
        epoch: Epoch,
    },
    /// What the backends of the database's primary do.
    Backends {
        database: DatabaseId,
    },
    /// For the sessions that entered here, like the next.
    ListSessions(SessionFilter),
    KillSessions(SessionFilter),
    /// Counts a login against the budget of this database's server. Since 0.9, like the next.
    AdmitToServer {
        database: DatabaseId,
        session: (NodeId, u64),
        budget: u64,
    },
    /// [`ProxyRequest::Sessions`] of several databases.
    SessionsOfAll(Vec<DatabaseId>),
    /// Whether these statements change nothing. Unless `is_past`, the definitions must be those of this moment. Since
    /// 0.9, like those below.
    WritesNothing {
        database: DatabaseId,
        texts: Vec<Vec<u8>>,
        is_past: bool,
    },
    /// A session that listens has left the primary for a switchover.
    ListenerLeft {
        database: DatabaseId,
        listener: u64,
    },
    /// It listens again. `Done` says that it has missed nothing here.
    ListenerIsBack {
        database: DatabaseId,
        listener: u64,
    },
    /// Asks which of the sessions that entered here could do without their backends.
    Movable {
        database: DatabaseId,
    },
    /// From the other region, for a client that has proved its password.
    Wake {
        database: DatabaseId,
    },
    /// `Done` once the primary has its slots, or `No` if it takes no further replication connection.
    MayStream {
        database: DatabaseId,
    },
    /// `No` if there is no such slot.
    DropSlot {
        database: DatabaseId,
        name: String,
    },
    /// Whether no session can get a backend any more.
    IsFrozen {
        database: DatabaseId,
    },
    /// Asks for the backends of this node's primaries that no session of this cluster has. Since 0.10, like the next.
    ListDetached(SessionFilter),
    /// `Done` once these backends of the tenant have exited, or `No` if one remains.
    TerminateBackends {
        database: DatabaseId,
        pids: Vec<i32>,
    },
    /// Asks which sessions have entered here by a grant. Since 0.10.
    GrantedSessions,
}

impl ProxyRequest {
    /// The database whose gate answers it.
    pub fn gate(&self) -> Option<DatabaseId> {
        match self {
            Self::Role { database, .. }
            | Self::Login { database, .. }
            | Self::XactStatus { database, .. }
            | Self::Admit { database, .. }
            | Self::StillServes { database, .. }
            | Self::WritesNothing { database, .. }
            | Self::DropSlot { database, .. }
            | Self::TerminateBackends { database, .. }
            | Self::MayStream { database }
            | Self::IsFrozen { database }
            | Self::Backends { database } => Some(*database),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ProxyResponse {
    Role(Option<RoleRecord>),
    /// The gate is not open here.
    NotOpen(String),
    Done,
    XactStatus(XactStatus),
    Throttled(Verdict),
    /// Each with whether its login was admitted.
    Sessions(Vec<(u64, bool)>),
    Backends(Vec<BackendFacts>),
    /// `count` match; these are the first.
    SessionList {
        count: u64,
        sessions: Vec<SessionFacts>,
    },
    Killed(u64),
    /// With the server's sessions. Since 0.9.
    BudgetFull(u64),
    /// The answer to a question is no. Since 0.9, like those below.
    No,
    /// So many backends are idle in a pool, or have a session whose state can be restored. `pinned` is what one of the others has.
    Movable {
        count: u32,
        pinned: Option<String>,
    },
    /// To the other region: nothing was asked, because the database sleeps.
    Asleep,
    /// The list is incomplete if a primary has not answered. Since 0.10.
    Detached {
        backends: Vec<(SessionFacts, BackendFacts)>,
        is_complete: bool,
    },
    /// By the sessions' ids. Since 0.10.
    GrantedSessions(BTreeMap<u64, SessionGrant>),
}

impl ProxyResponse {
    pub fn parse(bytes: &[u8]) -> Result<ProxyResponse, RpcError> {
        // Older nodes omit the settings at the end of a role record.
        decode(bytes).or_else(|fault| decode(&[bytes, &encode(&"")].concat()).map_err(|_| fault))
    }
}

/// The answer to a census.
pub(crate) fn local_sessions(gates: &Gates, question: &ProxyRequest) -> Option<Vec<(u64, bool)>> {
    let databases = match question {
        ProxyRequest::Sessions { database } => std::slice::from_ref(database),
        ProxyRequest::SessionsOfAll(databases) => databases,
        _ => return None,
    };
    Some(databases.iter().flat_map(|database| gates.sessions.of(*database)).collect())
}

/// Answers from the local primary. Like any result, the answer needs a lease or confirmation.
pub async fn answer(gates: &Gates, question: ProxyRequest) -> ProxyResponse {
    if let Some(sessions) = local_sessions(gates, &question) {
        return ProxyResponse::Sessions(sessions);
    }
    if let ProxyRequest::ListenerLeft { database, listener } = question {
        gates.find(database).inspect(|gate| gate.await_listener(listener));
    }
    if let ProxyRequest::ListenerIsBack { database, listener } = question {
        let Some(gate) = gates.find(database) else { return ProxyResponse::No };
        return if gate.listener_is_back(listener).await { ProxyResponse::Done } else { ProxyResponse::No };
    }
    let Some(database) = question.gate() else { return ProxyResponse::Done };
    let Some(gate) = gates.find(database) else {
        return ProxyResponse::NotOpen("there is no replica of this database here".to_owned());
    };
    let passing = match gate.passing() {
        Ok(passing) => passing,
        Err(why) => return ProxyResponse::NotOpen(why.to_string()),
    };
    let generation = passing.generation;
    // These tell nothing of the data.
    let needs_no_lease = matches!(
        question,
        ProxyRequest::WritesNothing { .. }
            | ProxyRequest::Admit { .. }
            | ProxyRequest::StillServes { .. }
            | ProxyRequest::Backends { .. }
            | ProxyRequest::TerminateBackends { .. }
    );
    match ask(&gate, passing, question).await {
        Ok(reply) if needs_no_lease => reply,
        Ok(reply) if gate.wait_until_releasable(generation, Instant::now()).await => reply,
        Ok(_) => ProxyResponse::NotOpen(
            "the primary has neither a lease nor a confirmation from its voters".to_owned(),
        ),
        Err(why) => ProxyResponse::NotOpen(why),
    }
}

async fn ask(gate: &Gate, passing: OpenGate, question: ProxyRequest) -> Result<ProxyResponse, String> {
    let OpenGate { generation, epoch: open, socket } = passing.clone();
    let silent = |error| {
        tracing::info!(database = %gate.database(), %error, "a primary did not answer its gate");
        "the server does not answer".to_owned()
    };
    match question {
        ProxyRequest::Role { role, name, .. } | ProxyRequest::Login { role, name, .. } => gate
            .queries
            .role(generation, &socket, &role, &name)
            .await
            .map(ProxyResponse::Role)
            .map_err(silent),
        ProxyRequest::XactStatus { epoch, .. } if open.term() < epoch.term() => {
            Err("the gate is open in an older epoch only".to_owned())
        }
        ProxyRequest::XactStatus { since, id, .. } => {
            let fate = gate.queries.xact_status(generation, &socket, since, id).await.map_err(silent)?;
            // Commits from before a promotion were on a quorum when the gate opened. Barriers for them would
            // serialise the many sessions that ask after a failover.
            if fate == XactStatus::CommittedHere
                && !gate.queries.barrier(generation, &socket, XACT_STATUS_BARRIER_DEADLINE).await
            {
                return Err("a barrier behind the transaction did not pass".to_owned());
            }
            Ok(ProxyResponse::XactStatus(fate))
        }
        ProxyRequest::StillServes { epoch, .. } => {
            let serves = open.same_term(epoch)
                && gate.queries.takes_connections(&socket).await
                && gate.passes(generation);
            serves.then_some(ProxyResponse::Done).ok_or_else(|| "the instance has stopped".to_owned())
        }
        ProxyRequest::WritesNothing { texts, is_past, .. } => {
            gate.catalog.until_read(generation, CATALOG_WAIT).await;
            let has_read = *gate.catalog.begun.borrow() >= generation;
            let presumed = || (is_past && has_read).then(|| Arc::clone(&gate.catalog.presumed().catalog));
            // One that could not be read is empty, as at a primary that has just died. The session then asks again.
            let catalog =
                gate.catalog.current().1.or_else(presumed).filter(|known| **known != Catalog::default());
            let catalog = catalog.ok_or("its catalog is being read")?;
            Ok(yes_or_no(texts.iter().all(|text| writes_nothing(text, &catalog))))
        }
        ProxyRequest::Backends { .. } => {
            gate.queries.backends(generation, &socket).await.map(ProxyResponse::Backends).map_err(silent)
        }
        ProxyRequest::TerminateBackends { pids, .. } => {
            gate.terminate(&passing, &pids).await.map(yes_or_no).map_err(silent)
        }
        ProxyRequest::MayStream { .. } => {
            Ok(yes_or_no(gate.has_room_for_stream(&gate.record_slots(GATE_WAIT).await?)))
        }
        ProxyRequest::DropSlot { name, .. } => gate.drop_slot(&name).await.map(yes_or_no),
        ProxyRequest::IsFrozen { .. } => Ok(yes_or_no(gate.is_frozen())),
        _ => Ok(ProxyResponse::Done),
    }
}

fn yes_or_no(is_yes: bool) -> ProxyResponse {
    if is_yes { ProxyResponse::Done } else { ProxyResponse::No }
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
        let is = |reply: Result<ProxyResponse, RpcError>, expected: Option<RoleRecord>| matches!(reply, Ok(ProxyResponse::Role(r)) if r == expected);
        let ours = encode(&ProxyResponse::Role(Some(record("a"))));
        assert_eq!(decode(&ours), Ok(former()));
        assert!(is(ProxyResponse::parse(&ours), Some(record("a"))));
        assert!(is(ProxyResponse::parse(&encode(&former())), Some(record(""))));
        assert!(is(ProxyResponse::parse(&encode(&Former::Role(None))), None));
        assert!(ProxyResponse::parse(&[]).is_err() && ProxyResponse::parse(&[77]).is_err());
    }

    #[test]
    fn recorded_messages() {
        quorate_recorded::records!("proxy-service")
            .postcard::<ProxyRequest>("request")
            .postcard::<ProxyResponse>("response")
            .check();
    }
}
