//! Keeps a database's roles and its server's alike.
//!
//! Statements about roles run in one database, in the client's transaction. The database remembers how its roles were
//! after the last sync. What differs from that is the tenant's change, and goes to the map; what then differs from the
//! map is another database's, and is applied.

mod changes;
mod held;
mod steps;

pub use held::{ROLE_LENDER, foreign_role, with_dependents};

use crate::context::Tenancy;
use crate::errors::{Outcome, from_driver};
use crate::requests::TenancyRequest;
use changes::Baseline;
use held::{HeldRole, HeldRoles};
use quorate_model::backups::RESTORED_FROM;
use quorate_model::map::RESERVED_LOGINS;
use quorate_model::roles::{PASSWORD, RoleChange};
use quorate_model::tenants::IS_NEW;
use quorate_model::{Command, Database, Event, EventKind, SqlError, TenantCommand};
use quorate_partition_map::MapError;
use quorate_proxy::{Gate, GateConnection};
use std::collections::BTreeSet;
use std::time::Duration;
use steps::{RoleStep, StepKind, WantedRole};
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

/// A database that takes longer to tell of its dependents keeps the role, without a login.
const DEPENDENTS_PATIENCE: Duration = Duration::from_secs(3);

/// The error of the outcome is a drop that was taken back. `mentioned`: see [`Baseline::changes`].
pub async fn follow(
    tenancy: &Tenancy,
    (gate, session): (&Gate, &GateConnection),
    database: &Database,
    admin: &str,
    mentioned: &BTreeSet<String>,
) -> Result<Outcome, SqlError> {
    let (client, server, mut outcome) = (&session.client, database.server, Outcome::default());
    // What the tenant commits meanwhile stays unseen, and so is left to the next sync.
    client.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ").await.map_err(from_driver)?;
    let mut held = HeldRoles::read(client, admin).await?;
    let stored: Option<Baseline> = held::load(client).await?;
    let mut baseline = stored.clone().unwrap_or_else(|| Baseline::first(&held, mentioned));
    baseline.note_rights(&held, mentioned);
    if !gate.vouches_for(session).await {
        return Err(SqlError::unavailable("the primary has moved"));
    }

    // A restore may end between a change and its sync. That change is old, and must not become the server's again.
    let is_just_restored = tenancy.map().has_flag(database.id, &IS_NEW)
        && tenancy.map().database_fact(database.id, RESTORED_FROM).is_some();
    let changes_in =
        |held: &HeldRoles| if is_just_restored { Vec::new() } else { baseline.changes(held, mentioned) };
    let dropped = changes_in(&held).into_iter().filter(|change| change.fields.is_none());
    let roles = Vec::from_iter(dropped.map(|change| change.name));
    if !roles.is_empty() {
        let question = TenancyRequest::Dependents { roles };
        for (other, answer) in
            tenancy.ask_others(server, |other| other.id != database.id, &question, DEPENDENTS_PATIENCE).await
        {
            for SqlError { message: role, .. } in answer.unwrap_or_default().warnings {
                outcome.warnings.extend(run(client, held.steps_to(&baseline.restoring(&role, &held))).await?);
                held = HeldRoles::read(client, admin).await?;
                outcome.error = Some(kept_role(&role, &other));
            }
        }
    }

    let roles_now = || tenancy.map().tenants.roles.get(&server).cloned().unwrap_or_default();
    let mut changes = changes_in(&held);
    outcome.warnings.extend(changes::withhold_excess(&mut changes, &roles_now()).into_iter().map(|role| {
        SqlError::warning(format!(
            "the settings or the password of role \"{role}\" are too long for its server"
        ))
        .detail(format!(
            "Settings may take {} bytes. The server keeps what it had.",
            changes::MAX_SETTING_BYTES
        ))
    }));
    let is_news = |role: &&HeldRole| {
        mentioned.contains(&role.name) || changes.iter().any(|change| change.name == role.name)
    };
    outcome.warnings.extend(
        held.all.iter().filter(|role| !role.is_foreign).filter(is_news).filter_map(obstacle_to_login),
    );
    let mut unpublished = Vec::<RoleChange>::new();
    if !changes.is_empty() {
        let command = TenantCommand::ChangeRoles { server, changes: changes.clone() };
        match tenancy.parts.map.propose(Command::Tenant(command)).await {
            Ok(quorate_model::CommandResult::Version(version)) => {
                baseline.version = version;
                crate::audit::record_roles(tenancy, database, &changes);
            }
            Err(refusal @ (MapError::Refused(_) | MapError::TooLarge(_))) => {
                outcome.warnings.push(SqlError::warning(format!(
                    "the change of roles stays in this database: {refusal}"
                )));
                unpublished = changes;
            }
            other => {
                return Err(other.err().map_or_else(
                    || SqlError::unavailable("the map's answer is unknown"),
                    |error| SqlError::unavailable(error.to_string()),
                ));
            }
        }
    }
    if roles_now().version < baseline.version {
        tenancy.current_map().await?;
    }
    let roles = roles_now();
    let wanted: Vec<WantedRole> = baseline.wanted(&held, &roles, &unpublished);
    let steps = held.steps_to(&wanted);
    if !steps.is_empty() {
        outcome.warnings.extend(run(client, steps).await?);
        held = HeldRoles::read(client, admin).await?;
    }
    let told = baseline.orphans();
    baseline.remember(&held, &wanted, roles.version, &unpublished, mentioned);
    for role in baseline.orphans().into_iter().filter(|role| mentioned.contains(role) || !told.contains(role))
    {
        let warning = orphaned_role(&role);
        if is_just_restored {
            tell_operators(tenancy, database, &warning).await;
        }
        outcome.warnings.push(warning);
    }
    if stored.as_ref() != Some(&baseline) {
        held::store(client, &baseline, stored.is_none()).await?;
    }
    client.batch_execute("COMMIT").await.map_err(from_driver)?;
    Ok(outcome)
}

/// Why a role that has LOGIN is not let in as it would be by PostgreSQL.
fn obstacle_to_login(HeldRole { name, fields, .. }: &HeldRole) -> Option<SqlError> {
    let (why, hint) = match () {
        () if fields.get("login") != "true" => return None,
        () if RESERVED_LOGINS.contains(&name.as_str()) => {
            ("its name is reserved", "It can own objects. Rename it for logins.")
        }
        () if fields.get(PASSWORD).starts_with("md5") => (
            "its password is an MD5 hash",
            "Set the password again, in plain text or as a SCRAM-SHA-256 hash.",
        ),
        () if name.contains(char::is_control) => ("its name has a control character", "Rename it."),
        () if name.rsplit_once('@').is_some_and(|(_, end)| !end.contains('.')) => {
            let warning = SqlError::warning(format!(
                "what follows \"@\" in role \"{name}\" may be taken for a logical server"
            ));
            return Some(warning.hint(format!("Log in as \"{name}@SERVER\".")));
        }
        () => return None,
    };
    Some(SqlError::warning(format!("role \"{name}\" cannot log in, because {why}")).hint(hint))
}

fn orphaned_role(role: &str) -> SqlError {
    let name = postgres_protocol::escape::escape_identifier(role);
    SqlError::warning(format!(
        "role \"{role}\" was dropped, and stays in this database without a login because objects depend on it"
    ))
    .hint(format!(
        "ALTER ROLE {name} LOGIN PASSWORD '…' brings it back; REASSIGN OWNED and DROP OWNED let it go."
    ))
}

async fn tell_operators(tenancy: &Tenancy, database: &Database, warning: &SqlError) {
    let event = Event {
        id: 0,
        at_ms: quorate_clock::unix_ms(),
        database: database.id,
        target: tenancy.map().full_name(database),
        kind: EventKind::Created,
        epoch: database.epoch,
        reason: format!(
            "after the restore, {}. {}",
            warning.message,
            warning.hint.as_deref().unwrap_or_default()
        ),
        reported_by: None,
        from: None,
        to: None,
        steps: Vec::new(),
    };
    // The tenant is warned too, at its next statement about the role.
    let _ = tenancy.propose(Command::Record(event)).await;
}

fn kept_role(role: &str, database: &str) -> SqlError {
    SqlError::has_dependents(format!("role \"{role}\" cannot be dropped because some objects depend on it"))
        .detail(format!(
            "They are in database {database}. The role is back; all else that the transaction did stays."
        ))
        .hint("Run REASSIGN OWNED and DROP OWNED there first, after GRANT of the role to yourself.")
}

/// Returns a warning for each step that PostgreSQL refuses. The others must not wait for it.
async fn run(client: &Client, steps: Vec<RoleStep>) -> Result<Vec<SqlError>, SqlError> {
    let attempt =
        async |sql: &str| match client.batch_execute(&format!("SAVEPOINT step; {sql}; RELEASE step")).await {
            Ok(()) => Ok(None),
            // The tenant's transaction is changing the role.
            Err(error)
                if [Some(&SqlState::LOCK_NOT_AVAILABLE), Some(&SqlState::INTERNAL_ERROR)]
                    .contains(&error.code()) =>
            {
                Err(SqlError::unavailable("a transaction there is changing roles"))
            }
            Err(error) => {
                client.batch_execute("ROLLBACK TO step; RELEASE step").await.map_err(from_driver)?;
                Ok(Some(from_driver(error).message))
            }
        };
    // Names that belong to another role, or to none.
    let (mut warnings, mut unbound) = (Vec::new(), BTreeSet::new());
    for RoleStep { kind, role, group, sql, instead } in steps {
        if group.iter().chain([&role]).any(|name| unbound.contains(name)) {
            continue;
        }
        let Some(why) = attempt(&sql).await? else { continue };
        unbound.extend(matches!(kind, StepKind::Rename | StepKind::Create).then(|| role.clone()));
        let is_replaced = match instead {
            Some(instead) => attempt(&instead).await?.is_none(),
            None => false,
        };
        // A role that cannot be dropped is an orphan, which has a warning of its own.
        if kind != StepKind::Drop && !(is_replaced && kind == StepKind::Grant) {
            warnings.push(SqlError::warning(format!("role \"{role}\" is not as at the server: {why}")));
        }
    }
    Ok(warnings)
}

#[cfg(test)]
mod tests;
