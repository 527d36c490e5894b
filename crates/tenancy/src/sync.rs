//! One sync of a database whose primary is on this node.

use crate::context::{Signature, Tenancy};
use crate::errors::{Outcome, from_driver, from_json};
use crate::{helper_functions, listing, passwords, roles};
use quorate_model::needs::{self, NEEDS};
use quorate_model::tenants::{HAS_HELPERS, HAS_KNOWN_PASSWORD, IS_NEW, unlist};
use quorate_model::{Command, DatabaseId, Facts, PartitionMap, SqlError};
use quorate_proxy::{Gate, GateConnection};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Sessions tell of their extensions. This is for those that a function has created.
const INSIDE_EVERY: Duration = Duration::from_secs(300);
/// A session asks at once after its commit.
const REFUSAL_LIFE: Duration = Duration::from_secs(5);

pub enum SyncReason {
    /// A session has changed something here. With the names that the admin login has mentioned.
    Session(Vec<String>),
    /// A session waits until a change elsewhere has arrived.
    Elsewhere,
    Routine,
}

/// See [`Gate::connect`].
pub async fn connect(
    tenancy: &Tenancy,
    id: DatabaseId,
    database: Option<&str>,
    user: Option<&str>,
) -> Result<(Arc<Gate>, GateConnection), SqlError> {
    let gate = tenancy.parts.gates.find(id).ok_or_else(|| SqlError::unavailable("the primary has moved"))?;
    let session = gate.connect(database, user).await.map_err(|error| match error.to_string() {
        why if why.starts_with("permission denied for database") => SqlError::permission_denied(why),
        why => SqlError::unavailable(why),
    })?;
    // The database's own settings are the tenant's.
    session
        .client
        .batch_execute(
            "SET ROLE NONE; SET lock_timeout = '2s'; SET standard_conforming_strings = on; \
             SELECT set_config('transaction_timeout', '0', false) WHERE current_setting('transaction_timeout', true) <> '0'",
        )
        .await.map_err(from_driver)?;
    Ok((gate, session))
}

pub async fn sync(tenancy: &Tenancy, id: DatabaseId, reason: SyncReason) -> Result<Outcome, SqlError> {
    let state = tenancy.sync_state(id);
    let mut state = state.lock().await;
    let began = Instant::now();
    state.listed = None;
    let (is_routine, is_session) =
        (matches!(reason, SyncReason::Routine), matches!(reason, SyncReason::Session(_)));
    let map = if is_routine { tenancy.map() } else { tenancy.current_map().await? };
    let database =
        map.databases.get(&id).ok_or_else(|| SqlError::unavailable("the database is unknown here"))?;
    let admin = map.servers.get(&database.server).map_or("", |server| &server.admin);
    if database.is_read_only() {
        return Err(SqlError::unavailable(format!("database \"{}\" is read-only", database.name)));
    }
    let (gate, session) = connect(tenancy, id, None, None).await?;
    let signature = Signature::of(&map, database);
    let mut described = listing::describe(&session.client, &database.name).await?;
    if described.is_none() {
        rename(&session, &*tenancy.current_map().await?, id).await?;
        described = listing::describe(&session.client, &database.name).await?;
    }
    let described = described.ok_or_else(|| SqlError::unavailable("the database is being renamed"))?;
    // No role may get REPLICATION before the functions for slots are guarded.
    let mut roles = map.tenants.roles.get(&database.server).into_iter().flat_map(|all| all.roles.values());
    let is_unguarded = map.has_flag(id, &IS_NEW) || !map.has_flag(id, &HAS_HELPERS);
    if is_unguarded
        && roles.any(|role| role.fields.as_ref().is_some_and(|fields| fields.get("replication") == "true"))
    {
        let (_, inside) = connect(tenancy, id, Some(&database.name), None).await?;
        helper_functions::install(&inside.client, admin, &signature.equipment).await?;
    }
    // Otherwise roles first: what the owner does inside the database must not keep a role from being locked out.
    let mentioned =
        if let SyncReason::Session(names) = reason { names.into_iter().collect() } else { BTreeSet::new() };
    let mut locked = BTreeSet::new();
    let mut outcome =
        roles::follow(tenancy, (&gate, &session), database, admin, &mentioned, &mut locked).await?;
    if let Some(refusal) = outcome.error.take() {
        state.refusal = Some((refusal, Instant::now()));
    }
    let mut facts = Facts::from([IS_NEW.entry(false)]);
    let is_new = map.has_flag(id, &IS_NEW);
    passwords::follow_removal(tenancy, &gate, database, &mentioned).await?;
    let is_password_due = map.is_password_due(id);
    let was_read = !is_new && !is_password_due && map.has_flag(id, &HAS_KNOWN_PASSWORD);
    let has_password = (is_routine && was_read) || passwords::follow(tenancy, id).await.is_some();
    locked.extend((is_password_due && !has_password).then(|| admin.to_owned()));
    let is_equipped = state.seen.as_ref().is_some_and(|(seen, _)| seen.is_equipped_like(&signature));
    // Look inside once more after the database becomes idle, because later syncs are skipped.
    let is_inside_due =
        |at: Instant| !gate.is_idle_since(at) && (at.elapsed() > INSIDE_EVERY || gate.is_idle_since(began));
    if is_session || is_new || !is_equipped || state.inside_at.is_none_or(is_inside_due) {
        let (_, inside) = connect(tenancy, id, Some(&database.name), None).await?;
        let mut all = BTreeSet::from_iter(
            helper_functions::install(&inside.client, admin, &signature.equipment).await?,
        );
        all.extend(
            [&described.datcollate, &described.datctype]
                .into_iter()
                .filter_map(|name| needs::of_locale(name)),
        );
        all.extend((described.datlocprovider == "i").then(|| needs::ICU.to_owned()));
        facts.insert(NEEDS.to_owned(), Vec::from_iter(all).join(","));
        facts.extend([HAS_HELPERS.entry(true)]);
    }
    if !is_equipped && !signature.equipment.is_importing {
        crate::import_password::forget(&session.client).await?;
    }
    let has_siblings = map.databases_of(database.server).nth(1).is_some();
    outcome.warnings.extend(listing::list(tenancy, &session.client, database, admin).await?);
    if has_siblings {
        facts.insert(listing::LISTED.to_owned(), described.as_fact().map_err(from_json)?);
    }
    if has_siblings && (facts.contains_key(NEEDS) || listing::SIZE.of(map.database_facts.get(&id)).is_none())
    {
        facts.extend(
            listing::size(&session.client, &database.name).await?.map(|bytes| listing::SIZE.entry(bytes)),
        );
    }
    if session.was_cut_short() || !gate.vouches_for(&session).await {
        return Err(SqlError::unavailable("the primary has moved"));
    }
    let has_read_inside = facts.contains_key(NEEDS);
    if has_password || is_new {
        facts.extend([HAS_KNOWN_PASSWORD.entry(true)]);
    }
    facts.retain(|name, value| map.database_fact(id, name).unwrap_or_default() != value);
    if !facts.is_empty() {
        tenancy.propose(Command::SetDatabaseFacts { database: id, facts }).await?;
    }
    if has_read_inside {
        state.inside_at = Some(began);
    }
    state.seen = Some((signature, Instant::now()));
    if !has_password && !is_password_due {
        return Err(SqlError::unavailable("the admin login's password cannot be read or set"));
    }
    *gate.sync_trouble.lock() = locked.first().map(|role| format!("a transaction holds role {role:?}"));
    if !locked.is_empty() {
        tenancy.found_locked_role.notify_one();
    }
    outcome.warnings.extend(locked.first().map(|role| locked_role(role, &database.name)));
    state.listed = outcome.warnings.is_empty().then(|| listing::digest(&map, database));
    let refusal = state.refusal.take_if(|_| is_session);
    outcome.error = refusal.filter(|(_, at)| at.elapsed() < REFUSAL_LIFE).map(|(refusal, _)| refusal);
    Ok(outcome)
}

fn locked_role(role: &str, database: &str) -> SqlError {
    let message = format!(
        "a change has not reached database \"{database}\" yet, where a transaction holds role \"{role}\""
    );
    SqlError::warning(message).hint(
        "New passwords and revoked logins count there already. The rest follows when that transaction ends; \
         see pg_prepared_xacts and pg_stat_activity there.",
    )
}

/// Gives the tenant's database its name in the map. Only idle pooled backends and the gate's own are in it.
///
/// `ALTER DATABASE` changes no more than this, but would refuse while a prepared transaction waits, which nobody could
/// reach under the new name.
async fn rename(session: &GateConnection, map: &PartitionMap, id: DatabaseId) -> Result<(), SqlError> {
    const RENAME: &str = "UPDATE pg_database d SET datname = $1 WHERE oid = (SELECT min(oid) FROM pg_database \
            WHERE datname NOT IN (current_database(), 'template0', 'template1')) \
        AND NOT EXISTS (SELECT FROM pg_database WHERE datname = $1) \
        RETURNING (SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE datid = d.oid)";
    let Some(database) = map.databases.get(&id) else { return Ok(()) };
    let name = quorate_proxy::sql::quote::literal(&database.name);
    session.client.batch_execute(&unlist(&format!("datname = {name}"))).await.map_err(from_driver)?;
    session.client.execute(RENAME, &[&database.name]).await.map(drop).map_err(from_driver)
}
