//! Resolves a client's names to a database, and a database to its primary. Pure.

use quorate_model::tenants::{BY_LIMITED_LOGIN, BY_TENANT, SERVER_DATABASE};
use quorate_model::{
    Database, DatabaseId, Epoch, NodeId, PartitionMap, ReplicaId, ReplicaState, Server, ServerId, SqlError,
};

/// Logins that the daemon keeps for itself.
pub use quorate_model::map::RESERVED_LOGINS;

/// Tools fall back on it, and dumps visit it. It leads to the database `postgres`.
pub const TEMPLATE_DATABASE: &str = "template1";

/// Behind a database's name, it asks for a reading session. No name has a tilde.
pub const READ_SUFFIX: &str = "~read";

/// In the place of a phase: its region waits for the other one.
pub const CLOSED: &str = "closed";

/// The database that a client asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub database: DatabaseId,
    pub server: ServerId,
    /// The role inside the instance.
    pub user: String,
    /// The database's name inside the instance.
    pub name: String,
    /// Seeds the salts of nonexistent roles. Never sent to clients.
    pub mock_secret: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RouteError {
    #[error("database \"{asked}\" does not exist")]
    Unknown { asked: String, server: Option<String> },
    #[error("database \"{asked}\" does not exist")]
    UnknownServer { asked: String, server: String },
    #[error("database name \"{name}\" is not unique")]
    Ambiguous { name: String, user: String },
    /// It is made at the first login.
    #[error("database \"{SERVER_DATABASE}\" does not exist")]
    NotYetMade { server: ServerId, user: String },
    /// `is_coming`: this region gets a copy in a moment.
    #[error("database \"{asked}\" is only in region \"{region}\"")]
    Elsewhere { asked: String, region: String, is_coming: bool },
    #[error("role \"{0}\" is reserved")]
    Reserved(String),
}

impl RouteError {
    pub fn reply(&self) -> SqlError {
        let code = match self {
            RouteError::Reserved(_) => "28000",
            // Drivers then try their next host.
            RouteError::Elsewhere { .. } => SqlError::UNAVAILABLE,
            _ => "3D000",
        };
        let reply = SqlError::new(code, self.to_string()).fatal();
        match self {
            RouteError::Unknown { asked, .. } if asked.contains('~') => {
                reply.hint(format!("For a reading session, end the database's name with {READ_SUFFIX}, in lower case."))
            }
            RouteError::Unknown { server: Some(server), .. } => {
                reply.hint(format!("Server \"{server}\" has no such database. Create it with CREATE DATABASE in its database postgres, or on the admin port."))
            }
            RouteError::Unknown { .. } => {
                reply.hint("No logical server has a database of that name. Check the name, or create it with CREATE DATABASE in the database postgres, or on the admin port.")
            }
            RouteError::UnknownServer { server, .. } => {
                reply.hint(format!("There is no logical server \"{server}\". Check the part behind \"@\" in the user name, or before \".\" in the database name."))
            }
            RouteError::Ambiguous { name, user } => reply
                .detail("Several logical servers have a database of that name.")
                .hint(format!("Say which one: connect as user \"{user}@SERVER\", or to database \"SERVER.{name}\".")),
            RouteError::NotYetMade { .. } => reply.hint("A server gets it once every node runs release 0.7 or later."),
            RouteError::Elsewhere { .. } => reply.hint("It has no copies here. Connect to a node of that region."),
            RouteError::Reserved(_) => reply.hint("Connect as the login of your logical server."),
        }
    }
}

/// The logical server that a host name means: its first label (`acme.db.example.com`), if there is one of that name.
pub fn server_of_host<'a>(map: &PartitionMap, host: &'a str) -> Option<&'a str> {
    let (label, _) = host.split_once('.')?;
    map.server_named(label).map(|_| label)
}

/// Finds the database: by `user@server`, by `server.database`, by the host name that the client asked for in TLS, or
/// by the name alone, if it is unique or only one of its servers has the user.
pub fn route(map: &PartitionMap, user: &str, asked: &str, host: Option<&str>) -> Result<Target, RouteError> {
    // A role may be named by an e-mail address. No server has a dot in its name.
    let is_whole_name = |server: &str| {
        let is_role = || map.tenants.roles.values().any(|roles| roles.named(user).is_some());
        map.server_named(server).is_none() && (server.contains('.') || is_role())
    };
    let (user, by_user) = match user.rsplit_once('@') {
        Some((name, server)) if !is_whole_name(server) => (name, Some(server)),
        _ => (user, None),
    };
    // The database name defaults to the user name, including its `@server`.
    let asked_name =
        asked.strip_suffix(&by_user.map(|s| format!("@{s}")).unwrap_or_default()).unwrap_or(asked);
    let (name, by_name) = match asked_name.split_once('.') {
        Some((server, name)) => (name, Some(server)),
        None => (asked_name, None),
    };
    let (user, name) =
        (truncated(user), if name == TEMPLATE_DATABASE { SERVER_DATABASE } else { truncated(name) });
    if RESERVED_LOGINS.contains(&user) {
        return Err(RouteError::Reserved(user.to_owned()));
    }
    let unknown = |server: Option<&str>| RouteError::Unknown {
        asked: asked.to_owned(),
        server: server.map(str::to_owned),
    };
    for server in by_user.iter().chain(&by_name) {
        if map.server_named(server).is_none() {
            return Err(RouteError::UnknownServer { asked: asked.to_owned(), server: (*server).to_owned() });
        }
    }
    let named = match (by_user, by_name) {
        (Some(a), Some(b)) if a != b => return Err(unknown(Some(a))),
        (by_user, by_name) => by_user.or(by_name).or(host),
    };
    let ambiguous = || RouteError::Ambiguous { name: name.to_owned(), user: user.to_owned() };
    let elsewhere = |server: Option<&str>| {
        let (region, is_coming) = map.is_elsewhere(server, name)?;
        Some(RouteError::Elsewhere { asked: asked.to_owned(), region: region.to_owned(), is_coming })
    };
    let is_admin = |server: ServerId| map.servers.get(&server).is_some_and(|server| server.admin == user);
    let database = match named {
        _ if name == SERVER_DATABASE => {
            let rank = |server: &&Server| {
                let knows = map.server_knows(server.id, user);
                (knows && map.creator_scope(server.id).is_none(), is_admin(server.id), knows)
            };
            let server = match named {
                Some(server) => map.server_named(server),
                None => only_best(map.servers.values(), rank),
            };
            let server =
                server.ok_or_else(|| if map.servers.is_empty() { unknown(None) } else { ambiguous() })?;
            let not_yet = || RouteError::NotYetMade { server: server.id, user: user.to_owned() };
            map.database_named(&server.name, name)
                .ok_or_else(|| elsewhere(Some(&server.name)).unwrap_or_else(not_yet))?
        }
        Some(server) => map
            .database_named(server, name)
            .ok_or_else(|| elsewhere(named).unwrap_or_else(|| unknown(named)))?,
        None => {
            // Tenants and limited logins choose the names of their roles and databases, which must not divert another's
            // clients.
            let rank = |database: &&Database| {
                let by_operator = !map.has_flag(database.id, &BY_TENANT);
                let knows = map.server_knows(database.server, user);
                let is_meant = is_admin(database.server) || by_operator && knows;
                (knows && !map.has_flag(database.id, &BY_LIMITED_LOGIN), is_meant, by_operator, knows)
            };
            let mut all = map.databases_called(name).peekable();
            all.peek().ok_or_else(|| elsewhere(None).unwrap_or_else(|| unknown(None)))?;
            only_best(all, rank).ok_or_else(ambiguous)?
        }
    };
    Ok(target(map, database, user))
}

fn only_best<T, R: Ord>(all: impl Iterator<Item = T>, rank: impl Fn(&T) -> R) -> Option<T> {
    let mut all = Vec::from_iter(all);
    if all.len() > 1 {
        all.sort_by_cached_key(&rank);
    }
    all.pop().filter(|best| all.last().is_none_or(|second| rank(second) < rank(best)))
}

/// The name as PostgreSQL stores an identifier. The logical server is split off first and does not count.
fn truncated(name: &str) -> &str {
    (0..=quorate_model::map::MAX_NAME).rev().find_map(|end| name.get(..end)).unwrap_or(name)
}

fn target(map: &PartitionMap, database: &Database, user: &str) -> Target {
    Target {
        database: database.id,
        server: database.server,
        user: user.to_owned(),
        name: database.name.clone(),
        mock_secret: map
            .servers
            .get(&database.server)
            .map(|s| s.verifier.clone().into_bytes())
            .unwrap_or_default(),
    }
}

/// Where the primary of a database is, as far as the map knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrimaryLocation {
    At {
        node: NodeId,
        replica: ReplicaId,
        epoch: Epoch,
    },
    /// No primary; holds the name of the phase.
    Nowhere(&'static str),
    /// The database was dropped.
    Gone,
}

pub fn locate_primary(map: &PartitionMap, database: DatabaseId) -> PrimaryLocation {
    let Some(database) = map.databases.get(&database) else { return PrimaryLocation::Gone };
    if database.is_dropping() {
        return PrimaryLocation::Gone;
    }
    if database.is_following() {
        let (node, replica) = (NodeId::OTHER_REGION, ReplicaId::OTHER_REGION);
        return PrimaryLocation::At { node, replica, epoch: database.epoch };
    }
    if map.is_closed(database) {
        return PrimaryLocation::Nowhere(CLOSED);
    }
    let primary = database.primary().filter(|_| !map.is_switching_harmlessly(database));
    match primary.and_then(|replica| Some((replica, database.node_of(replica)?))) {
        Some((replica, node)) => PrimaryLocation::At { node, replica, epoch: database.epoch },
        None => PrimaryLocation::Nowhere(database.phase.name()),
    }
}

/// The secondaries that may serve reading sessions, as far as the map knows. Their primary has the last word.
pub fn locate_secondaries(map: &PartitionMap, database: DatabaseId) -> Vec<Primary> {
    let record = map.databases.get(&database).filter(|record| record.primary().is_some());
    let Some(record) = record.filter(|record| map.has_secondary_reads(record) && !map.is_closed(record))
    else {
        return Vec::new();
    };
    let if_fit = |id: &ReplicaId| {
        let replica = record.replicas.get(id).filter(|replica| replica.state == ReplicaState::Up)?;
        let is_fit = !map.is_damaged(record, *id) && !map.fleet.drains.contains_key(&replica.node);
        is_fit.then(|| Primary::new(replica.node, *id, record.epoch))
    };
    record.current.voters.iter().filter_map(if_fit).collect()
}

/// Whether a secondary can no longer finish the requests that it has.
pub fn has_lost_secondary(map: &PartitionMap, database: DatabaseId, secondary: Primary) -> bool {
    map.databases.get(&database).is_none_or(|record| {
        let is_up =
            record.replicas.get(&secondary.replica).is_some_and(|replica| replica.state == ReplicaState::Up);
        !is_up || record.epoch.term() > secondary.entered.term()
    })
}

pub fn is_asleep(map: &PartitionMap, database: DatabaseId) -> bool {
    map.databases.get(&database).is_some_and(Database::is_asleep)
}

/// The name of the database's phase, for errors.
pub fn phase_of(map: &PartitionMap, database: DatabaseId) -> &'static str {
    map.databases.get(&database).map_or("dropped", |d| if map.is_closed(d) { CLOSED } else { d.phase.name() })
}

/// A primary as the map knows it, or the secondary that stands in for it in a reading session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Primary {
    pub node: NodeId,
    pub replica: ReplicaId,
    pub epoch: Epoch,
    /// The epoch in which the gate admitted the session, possibly newer than `epoch`. The session's
    /// transaction ids belong to its term.
    pub entered: Epoch,
}

impl Primary {
    pub fn new(node: NodeId, replica: ReplicaId, epoch: Epoch) -> Primary {
        Primary { node, replica, epoch, entered: epoch }
    }

    pub fn is_same_replica_and_term(&self, other: &Primary) -> bool {
        self.node == other.node && self.replica == other.replica && self.epoch.same_term(other.epoch)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use quorate_model::{Command, NodeRecord};

    fn map() -> PartitionMap {
        let mut map = PartitionMap::default();
        for id in 1..=3 {
            let record = NodeRecord {
                id: NodeId(id),
                name: format!("n{id}"),
                fault_domain: format!("f{id}"),
                update_domain: format!("u{id}"),
                ..NodeRecord::default()
            };
            map.apply(Command::RegisterNode(record)).unwrap();
        }
        for server in ["acme", "beta"] {
            let (name, admin) = (server.to_owned(), server.to_owned());
            let verifier = crate::scram::verifier("x");
            map.apply(Command::CreateServer { name, admin, verifier }).unwrap();
        }
        for (server, name) in [("acme", "app"), ("beta", "app"), ("acme", "only")] {
            let placement = vec![NodeId(1), NodeId(2)];
            map.apply(Command::CreateDatabase {
                server: server.into(),
                name: name.into(),
                placement,
                now_ms: 0,
            })
            .unwrap();
        }
        map
    }

    #[test]
    fn finds_by_every_form() {
        let map = map();
        let found = |user: &str, name: &str| {
            route(&map, user, name, None).map(|t| (t.user, map.full_name(&map.databases[&t.database])))
        };
        assert_eq!(found("u", "only").unwrap(), ("u".into(), "acme.only".into()));
        assert_eq!(found("u@beta", "app").unwrap(), ("u".into(), "beta.app".into()));
        assert_eq!(found("u", "acme.app").unwrap(), ("u".into(), "acme.app".into()));
        assert_eq!(found("only@acme", "only@acme").unwrap(), ("only".into(), "acme.only".into()));
        assert!(matches!(found("u", "app"), Err(RouteError::Ambiguous { .. })));
        assert!(matches!(found("u@beta", "only"), Err(RouteError::Unknown { .. })));
        assert!(matches!(found("u@beta", "acme.app"), Err(RouteError::Unknown { .. })));
        assert!(matches!(found("u@x", "only"), Err(RouteError::UnknownServer { .. })));
        let mistyped = found("u@beta", "app~RO").unwrap_err().reply();
        assert!(mistyped.hint.is_some_and(|hint| hint.contains(READ_SUFFIX)));
        assert!(matches!(found("u", "nothing"), Err(RouteError::Unknown { server: None, .. })));
        assert!(matches!(found("quorate@acme", "app"), Err(RouteError::Reserved(_))));
        assert_eq!(found("u", "nothing").unwrap_err().reply().code, "3D000");
        let by_host = |host: &str, user: &str, name: &str| {
            let target = route(&map, user, name, server_of_host(&map, host))?;
            Ok::<_, RouteError>(map.full_name(&map.databases[&target.database]))
        };
        assert_eq!(by_host("beta.db.example.com", "u", "app").unwrap(), "beta.app");
        assert_eq!(
            by_host("beta.db.example.com", "u@acme", "app").unwrap(),
            "acme.app",
            "the user's word counts"
        );
        assert_eq!(by_host("node1.example.com", "u", "only").unwrap(), "acme.only", "no server, so no word");
        assert!(matches!(by_host("beta.db.example.com", "u", "only"), Err(RouteError::Unknown { .. })));
        assert!(matches!(by_host("beta", "u", "app"), Err(RouteError::Ambiguous { .. })));
    }

    #[test]
    fn the_user_tells_the_server_and_no_tenant_diverts_anothers_clients() {
        let mut map = map();
        let create = |map: &mut PartitionMap, name: &str| {
            let (server, name, placement) = ("beta".into(), name.into(), vec![NodeId(1), NodeId(2)]);
            let facts = [BY_TENANT.entry(true)].into();
            let create = quorate_model::TenantCommand::Create { server, name, placement, now_ms: 0, facts };
            map.apply(Command::Tenant(create)).unwrap();
        };
        create(&mut map, "only");
        create(&mut map, "postgres");
        let found =
            |user, name| route(&map, user, name, None).map(|t| map.full_name(&map.databases[&t.database]));
        for (user, name, expected) in [
            ("beta", "app", "beta.app"),
            ("u", "only", "acme.only"),
            ("beta", "only", "beta.only"),
            ("beta", "postgres", "beta.postgres"),
        ] {
            assert_eq!(found(user, name).unwrap(), expected);
        }
        assert!(matches!(found("acme", "postgres"), Err(RouteError::NotYetMade { .. })));
        assert!(matches!(found("u", "postgres"), Err(RouteError::Ambiguous { .. })));
    }

    #[test]
    fn a_database_being_made_is_nowhere() {
        let map = map();
        let id = *map.databases.keys().next().unwrap();
        assert_eq!(locate_primary(&map, id), PrimaryLocation::Nowhere("creating"));
        assert_eq!(locate_primary(&map, DatabaseId(999)), PrimaryLocation::Gone);
    }
}
