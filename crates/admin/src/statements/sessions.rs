//! `SHOW SESSIONS`, `KILL SESSION` and `KILL SESSIONS`: the clients of all nodes.

use super::StatementSpec;
use crate::audit::one_line;
use crate::language::cursor::TokenCursor;
use crate::permission::Permission;
use crate::result::{Column, ResultRow, StatementResult, boolean, int, text};
use crate::statement::{AdminStatement, StatementContext};
use crate::timestamp::iso8601;
use quorate_model::{DatabaseName, NodeId, OperatorRole, PartitionMap, SqlError, lookup};
use quorate_proxy::sql::secrets::hide_unless_plain;
use quorate_proxy::{BackendFacts, SessionControl, SessionFacts, SessionFilter};
use std::sync::Arc;

pub const SHOW: StatementSpec = StatementSpec {
    words: &["SHOW", "SESSIONS"],
    permission: Permission { is_audited: true, ..Permission::VIEWER },
    syntax: "SHOW SESSIONS [OF s | s.d [ROLE r]]",
    help: "lists the clients of all nodes: who, from where, since when, and doing what; and the backends that run a \
        tenant's SQL without such a client",
    example: "SHOW SESSIONS OF shop.app",
    parse: |cursor| {
        let choice =
            if cursor.accept("OF") { SessionChoice::read(cursor)? } else { SessionChoice::default() };
        Ok(Arc::new(ShowSessions(choice)))
    },
};

pub const KILL_ONE: StatementSpec = StatementSpec {
    words: &["KILL", "SESSION"],
    permission: Permission::OPERATOR,
    syntax: "KILL SESSION id",
    help: "ends a client's session with 57P01 and rolls its open transaction back",
    example: "KILL SESSION 481516234200",
    parse: |cursor| {
        let id = cursor.text_or_number("the id of a session")?.trim().parse();
        let id = id.map_err(|_| SqlError::invalid_value("the id of a session is a number"))?;
        Ok(Arc::new(KillSessions(SessionChoice { id: Some(id), ..SessionChoice::default() })))
    },
};

pub const KILL_MANY: StatementSpec = StatementSpec {
    words: &["KILL", "SESSIONS"],
    permission: Permission::OPERATOR,
    syntax: "KILL SESSIONS OF s | s.d [ROLE r]",
    help: "ends the sessions of a server or database, as after a leaked password was changed",
    example: "KILL SESSIONS OF shop ROLE alice",
    parse: |cursor| {
        cursor.keyword("OF")?;
        Ok(Arc::new(KillSessions(SessionChoice::read(cursor)?)))
    },
};

const COLUMNS: &[Column] = &[
    int("session", "Its id, for `KILL SESSION`."),
    text("server", "The logical server."),
    text("database", "The database's name."),
    text("role", "The role that has logged in."),
    text("client", "The client's address and port, as its balancer tells them if it has one."),
    boolean("tls", "Whether the connection is encrypted."),
    text(
        "application",
        "The `application_name` of its login. A backend without a client here has its origin before it: `(no client)`, `(other region)` or the type of a background worker.",
    ),
    text("node", "The node that it is connected to."),
    text("since", "Its login, in UTC."),
    text("state", "waiting for a server, or as in `pg_stat_activity`: active, idle, idle in transaction."),
    int("state_ms", "How long its backend has been in that state."),
    text("wait_event", "What its backend waits for."),
    int("pid", "Its backend at the primary. NULL for a pooled session between transactions."),
    text(
        "statement",
        "The beginning of its present or last statement, without strings and comments. NULL for a viewer, since it may hold a tenant's data.",
    ),
    text(
        "granted_login",
        "The grant that it has logged in by, for `REVOKE LOGIN`. NULL for a tenant's own login.",
    ),
    text("granted_to", "The operator or API token that owns that grant."),
];
const KILL_COLUMNS: &[Column] = &[int("killed", "The sessions that were ended.")];

#[derive(Debug, Default)]
struct SessionChoice {
    id: Option<u64>,
    server: Option<String>,
    database: Option<String>,
    role: Option<String>,
}

impl SessionChoice {
    fn read(cursor: &mut TokenCursor<'_>) -> Result<SessionChoice, SqlError> {
        let (server, database) = cursor.server_or_database("a server, or server.database")?;
        let role = cursor.accept("ROLE").then(|| cursor.name("the name of a role")).transpose()?;
        Ok(SessionChoice { id: None, server: Some(server), database, role })
    }

    fn filter(&self, map: &PartitionMap) -> Result<SessionFilter, SqlError> {
        let mut filter = SessionFilter { id: self.id, role: self.role.clone(), ..SessionFilter::default() };
        if let Some(server) = &self.server {
            lookup::server(map, server)?;
            filter.server = map.server_named(server).map(|server| server.id);
            if let Some(database) = self.database.clone() {
                filter.database =
                    Some(lookup::database(map, &DatabaseName { server: server.clone(), database })?.id);
            }
        }
        Ok(filter)
    }
}

pub fn control(session: &StatementContext) -> Result<SessionControl, SqlError> {
    let starting = || SqlError::unavailable("this node does not serve clients yet").hint("Ask another node.");
    session.context.session_control().ok_or_else(starting)
}

async fn warn_of_silent(session: &StatementContext, map: &PartitionMap, nodes: Vec<NodeId>) {
    if !nodes.is_empty() {
        let names = Vec::from_iter(nodes.into_iter().map(|node| map.name_of(node))).join(", ");
        session
            .warn(format!("sessions of {names} may be missing: the node or one of its primaries did not answer; SHOW STATUS tells why"))
            .await;
    }
}

#[derive(Debug)]
struct ShowSessions(SessionChoice);

impl AdminStatement for ShowSessions {
    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        // Sessions are not in the map, and matter most when it has no leader.
        let map = session.context.map();
        let control = control(session)?;
        let filter = self.0.filter(&map)?;
        let (listing, grants) = tokio::join!(control.list_all(&filter), control.granted_sessions());
        warn_of_silent(session, &map, listing.silent).await;
        if listing.omitted > 0 {
            session
                .warn(format!("{} more sessions are not listed; choose some with OF", listing.omitted))
                .await;
        }
        let rows = listing.sessions.into_iter().map(|(node, facts, backend)| {
            let grant = grants.get(&facts.id);
            let mut row = row(&map, node, &facts, backend, session.role);
            row.push(grant.map(|grant| grant.name.as_str()).into());
            row.push(grant.map(|grant| grant.owner.as_str()).into());
            row
        });
        Ok(StatementResult::Rows { tag: "SHOW", columns: COLUMNS, rows: rows.collect() })
    }
}

fn row(
    map: &PartitionMap,
    node: NodeId,
    facts: &SessionFacts,
    backend: Option<BackendFacts>,
    reader: OperatorRole,
) -> ResultRow {
    let backend = backend.as_ref();
    let state = match backend.and_then(|backend| backend.state.as_deref()) {
        _ if facts.is_waiting => "waiting for a server",
        Some(state) => state,
        None if facts.is_busy => "active",
        None => "idle",
    };
    // A client's text must not steer the operator's terminal.
    vec![
        facts.id.into(),
        map.servers.get(&facts.server).map(|server| server.name.as_str()).into(),
        map.databases.get(&facts.database).map(|database| database.name.as_str()).into(),
        one_line(&facts.role).into(),
        facts.client.map(|client| client.to_string()).into(),
        facts.is_encrypted.into(),
        one_line(&facts.application).into(),
        map.name_of(node).into(),
        iso8601(facts.since_ms).into(),
        state.into(),
        backend.and_then(|backend| backend.state_ms).map(|ms| ms.max(0).unsigned_abs()).into(),
        backend.and_then(|backend| backend.wait_event.clone()).into(),
        facts.backend.map(|(_, pid)| pid.unsigned_abs()).into(),
        backend
            .filter(|_| reader > OperatorRole::Viewer)
            .map(|backend| one_line(&hide_unless_plain(&backend.statement)))
            .into(),
    ]
}

#[derive(Debug)]
struct KillSessions(SessionChoice);

impl AdminStatement for KillSessions {
    fn columns(&self) -> &'static [Column] {
        KILL_COLUMNS
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let map = session.context.map();
        let (killed, silent) = control(session)?.kill_all(&self.0.filter(&map)?).await;
        if self.0.id.is_none() || killed == 0 {
            warn_of_silent(session, &map, silent).await;
        }
        if let Some(id) = self.0.id.filter(|_| killed == 0) {
            return Err(SqlError::unknown_object(format!("session {id} does not exist"))
                .hint("SHOW SESSIONS lists them."));
        }
        Ok(StatementResult::Rows { tag: "KILL", columns: KILL_COLUMNS, rows: vec![vec![killed.into()]] })
    }
}
