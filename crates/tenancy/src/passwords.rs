//! Keeps the password of each logical server's admin login, for the primaries of this node.
//!
//! One that an operator has set goes from the map into the databases. One that the tenant has changed in a database goes
//! into the map, and from there into the others.

use crate::context::Tenancy;
use futures::StreamExt;
use quorate_model::access::Verifier;
use quorate_model::regions::servers::IS_DRILL;
use quorate_model::tenants::{HAS_KNOWN_PASSWORD, IS_NEW};
use quorate_model::{AccessCommand, Command, Database, DatabaseId, Facts, SqlError};
use quorate_proxy::{Gate, scram};
use quorate_tasks::{Backoff, NextRun, Task, TaskFuture, TaskResult, progress};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

const PAUSE: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How often databases are looked at while their servers create none.
const LOOK_EVERY: Duration = Duration::from_secs(30);
const AT_ONCE: usize = 8;

pub fn task(tenancy: Arc<Tenancy>, stop: &CancellationToken) -> TaskFuture {
    let rounds = PasswordRounds {
        next_round: Instant::now() + LOOK_EVERY,
        syncs: BTreeMap::new(),
        seen_id: tenancy.map().last_id,
    };
    Task::new("tenancy.sync_passwords")
        .on_change("map", tenancy.parts.map.watch())
        .every(LOOK_EVERY)
        .min_pause(PAUSE)
        .backoff(Backoff::new(PAUSE, RETRY_PAUSE))
        .until(stop)
        .repeat((tenancy, rounds), |(tenancy, rounds)| Box::pin(rounds.run(tenancy)))
}

struct PasswordRounds {
    next_round: Instant,
    /// When each primary's last successful sync began. `None` while one is due.
    syncs: BTreeMap<DatabaseId, Option<Instant>>,
    seen_id: u64,
}

impl PasswordRounds {
    async fn run(&mut self, tenancy: &Tenancy) -> TaskResult {
        let PasswordRounds { next_round, syncs, seen_id } = self;
        let node = tenancy.parts.peers.me();
        let map = tenancy.parts.map.watch().borrow().clone();
        let began = Instant::now();
        let is_round = began >= *next_round;
        if is_round {
            *next_round = Instant::now() + LOOK_EVERY;
        }
        let new = map.databases.keys_from(DatabaseId(*seen_id + 1)).filter_map(|id| map.databases.get(&id));
        let grown = BTreeSet::from_iter(new.map(|database| database.server));
        *seen_id = map.last_id;
        let here = Vec::from_iter(
            map.databases.on_node(node).filter(|d| d.primary_node() == Some(node) && !d.is_asleep()),
        );
        let known = std::mem::take(syncs);
        let mut steps = Vec::new();
        for database in here {
            let synced_at = known.get(&database.id).copied().flatten();
            let is_idle_since =
                |at| tenancy.parts.gates.find(database.id).is_some_and(|gate| gate.is_idle_since(at));
            let is_check_due = is_round || grown.contains(&database.server);
            let is_due = synced_at.is_none_or(|at| is_check_due && !is_idle_since(at))
                || map.is_password_due(database.id);
            syncs.insert(database.id, synced_at.filter(|_| !is_due));
            if is_due {
                steps.push(follow_in_turn(tenancy, database.id));
            }
        }
        let mut steps = futures::stream::iter(steps).buffer_unordered(AT_ONCE);
        while let Some(done) = steps.next().await {
            progress();
            syncs.extend(done.map(|database| (database, Some(began))));
        }
        let is_unset = |id: DatabaseId| {
            let is_open = tenancy.parts.gates.find(id).is_some_and(|gate| gate.report().is_open());
            is_open && map.is_password_due(id) && !map.databases[&id].is_read_only()
        };
        let pending = Vec::from_iter(syncs.iter().filter(|(_, at)| at.is_none()).map(|(id, _)| *id));
        if let Some(id) = pending.iter().find(|id| is_unset(**id)) {
            return Err(format!(
                "the admin login's password is not set yet in {}",
                map.full_name(&map.databases[id])
            )
            .into());
        }
        Ok(NextRun::Within(if pending.is_empty() { *next_round - Instant::now() } else { RETRY_PAUSE }))
    }
}

async fn follow_in_turn(tenancy: &Tenancy, id: DatabaseId) -> Option<DatabaseId> {
    let state = tenancy.sync_state(id);
    let _turn = state.try_lock().ok()?;
    follow(tenancy, id).await?;
    // From here on a change is for all databases. A whole sync would say so too, but may fail for long.
    let map = tenancy.map();
    if !map.has_flag(id, &HAS_KNOWN_PASSWORD) && !map.has_flag(id, &IS_NEW) {
        let facts = Facts::from([HAS_KNOWN_PASSWORD.entry(true)]);
        tenancy.propose(Command::SetDatabaseFacts { database: id, facts }).await.ok()?;
    }
    Some(id)
}

/// The caller holds the database's lock. What fails is tried again in a later round.
pub async fn follow(tenancy: &Tenancy, id: DatabaseId) -> Option<DatabaseId> {
    let (handle, map) = (&tenancy.parts.map, tenancy.map());
    let database = map.databases.get(&id)?;
    let (gate, server) = (tenancy.parts.gates.find(id)?, map.servers.get(&database.server)?);
    let name = map.full_name(database);
    let command = if map.is_password_due(id) {
        let verifier = Verifier(server.verifier.clone());
        let set = gate.set_password(&server.admin, &verifier).await;
        set.inspect_err(|error| tracing::debug!(database = name, %error, "the password is not set yet"))
            .ok()?;
        AccessCommand::PasswordSet { database: id, verifier }
    } else {
        let former = Verifier(map.known_verifier(database)?.to_owned());
        let found = gate.password_of(&server.admin).await.ok()?;
        let Some(verifier) = found.filter(|found| *found != former) else { return Some(id) };
        tracing::info!(database = name, "the admin login has a new password, which becomes its server's");
        AccessCommand::AdoptPassword { database: id, former, verifier }
    };
    handle.propose(Command::Access(command)).await.ok()?;
    // The next round must see it.
    handle.read_barrier().await.ok().map(|_| id)
}

/// If the admin login has removed its password or made it unusable, gives its server a password that nobody knows.
/// `mentioned` has the words of its statements.
pub async fn follow_removal(
    tenancy: &Tenancy,
    gate: &Gate,
    database: &Database,
    mentioned: &BTreeSet<String>,
) -> Result<(), SqlError> {
    let map = tenancy.map();
    let Some(server) = map.servers.get(&database.server) else { return Ok(()) };
    let own_names = [server.admin.as_str(), "current_user", "current_role", "session_user"];
    let is_meant = mentioned.contains("password") && own_names.iter().any(|name| mentioned.contains(*name));
    if !is_meant || map.is_password_due(database.id) || map.has_flag(database.id, &IS_DRILL) {
        return Ok(());
    }
    let found = gate.password_of(&server.admin).await;
    if found.map_err(|error| SqlError::unavailable(error.to_string()))?.is_none() {
        let verifier = Verifier(scram::verifier(&scram::random_password()));
        tenancy
            .propose(Command::Access(AccessCommand::SetPassword { server: server.name.clone(), verifier }))
            .await?;
    }
    Ok(())
}
