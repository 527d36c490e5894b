//! Keeps a database's roles and its server's alike.
//!
//! Statements about roles run in one database, in the client's transaction. The database remembers how its roles were
//! after the last sync. What differs from that is the tenant's change, and goes to the map; what then differs from the
//! map is another database's, and is applied.

mod changes;
mod drops;
mod held;
mod login;
mod steps;

pub use held::{ROLE_LENDER, foreign_role, with_dependents};
pub use login::{check_login, has_changed_logins};

use crate::context::Tenancy;
use crate::errors::{Outcome, from_driver};
use changes::Baseline;
use held::{HeldRole, HeldRoles};
use quorate_model::map::RESERVED_LOGINS;
use quorate_model::notice_tag::{NoticeTag, UNPUBLISHED_ROLES};
use quorate_model::roles::{PASSWORD, RoleChange};
use quorate_model::{Command, Database, Event, EventKind, SqlError, TenantCommand};
use quorate_partition_map::MapError;
use quorate_proxy::{Gate, GateConnection};
use std::collections::BTreeSet;
use steps::{RoleStep, StepKind, WantedRole};
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

const WHY_LOCAL: &str = "it is a drill, or another region owns its server";

/// After one lock has outlasted the usual wait, further ones must not add up.
const SHORT_LOCK_WAIT: &str = "SET LOCAL lock_timeout = '5ms'";

/// The error of the outcome is a change that was taken back. `mentioned`: see [`Baseline::changes`]. The roles that a
/// tenant's transaction keeps from following are added to `locked`.
pub async fn follow(
    tenancy: &Tenancy,
    (gate, session): (&Gate, &GateConnection),
    database: &Database,
    admin: &str,
    mentioned: &BTreeSet<String>,
    locked: &mut BTreeSet<String>,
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

    let is_just_restored = changes::is_just_restored(&tenancy.map(), database.id);
    let changes_in =
        |held: &HeldRoles| if is_just_restored { Vec::new() } else { baseline.changes(held, mentioned) };
    let is_local = tenancy.map().keeps_roles_local(database);
    let dropped = changes_in(&held).into_iter().filter(|change| change.fields.is_none() && !is_local);
    for (role, refusal) in drops::refused(tenancy, database, dropped.collect()).await {
        outcome.warnings.extend(run(client, held.steps_to(&baseline.restoring(&role, &held)), locked).await?);
        held = HeldRoles::read(client, admin).await?;
        outcome.error = Some(refusal);
    }

    let roles_now = || tenancy.map().tenants.roles.get(&server).cloned().unwrap_or_default();
    let mut changes = changes_in(&held);
    if !changes.is_empty() {
        tenancy.current_map().await?;
    }
    if is_local && !changes.is_empty() {
        match baseline.keep_local(&held, std::mem::take(&mut changes), &roles_now()) {
            Some(role) => outcome.error = Some(role_of_server(&role)),
            None => outcome.warnings.push(SqlError::warning(format!(
                "the change of roles applies only to this database, because {WHY_LOCAL}"
            ))),
        }
    }
    if let Some(role) = baseline.withhold_overruled(&mut changes, &roles_now()).first() {
        outcome.error.get_or_insert(overruled_password(role));
    }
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
        let before = tenancy.map();
        login::note_revocations(tenancy, database.id, &changes);
        let command = TenantCommand::ChangeRoles { server, changes: changes.clone() };
        match tenancy.parts.map.propose(Command::Tenant(command)).await {
            Ok(quorate_model::CommandResult::Version(version)) => {
                baseline.version = version;
                crate::audit::record_roles(tenancy, &before, database, &changes);
            }
            Err(refusal @ (MapError::Refused(_) | MapError::TooLarge(_))) => {
                let warning = SqlError::warning(format!("{UNPUBLISHED_ROLES}: {refusal}"));
                outcome.warnings.push(NoticeTag::UnpublishedRoles.attach(warning));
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
        // An idle instance neither admits new roles nor has their settings audited.
        gate.note_use();
        if gate.sync_trouble.lock().is_some() {
            client.batch_execute(SHORT_LOCK_WAIT).await.map_err(from_driver)?;
        }
        outcome.warnings.extend(run(client, steps, locked).await?);
        held = HeldRoles::read(client, admin).await?;
    }
    let told = baseline.orphans();
    baseline.remember(&held, &wanted, roles.version, &unpublished, mentioned);
    for role in (&baseline.orphans() - &*locked)
        .into_iter()
        .filter(|role| mentioned.contains(role) || !told.contains(role))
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
    let name = quorate_proxy::sql::quote::identifier(role);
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

fn overruled_password(role: &str) -> SqlError {
    SqlError::retry(format!("the password of role \"{role}\" was changed in another database meanwhile"))
        .detail("That password stays, and so does all else that the transaction did.")
        .hint("Set the password again.")
}

fn role_of_server(role: &str) -> SqlError {
    SqlError::wrong_state(format!("role \"{role}\" cannot be changed in this database, because {WHY_LOCAL}"))
        .detail("The role is as before; all else that the transaction did stays.")
        .hint("Change it in another database, in the region that owns the server.")
}

#[derive(PartialEq)]
enum StepResult {
    Done,
    /// A tenant's transaction is changing the role.
    Locked,
    Refused(String),
}

async fn attempt(client: &Client, sql: &str) -> Result<StepResult, SqlError> {
    let Err(error) = client.batch_execute(&format!("SAVEPOINT step; {sql}; RELEASE step")).await else {
        return Ok(StepResult::Done);
    };
    client.batch_execute("ROLLBACK TO step; RELEASE step").await.map_err(from_driver)?;
    // PostgreSQL reports a concurrent update of a catalog as an internal error.
    let conflicts = [
        SqlState::LOCK_NOT_AVAILABLE,
        SqlState::INTERNAL_ERROR,
        SqlState::T_R_SERIALIZATION_FAILURE,
        SqlState::T_R_DEADLOCK_DETECTED,
    ];
    if error.code().is_some_and(|code| conflicts.contains(code)) {
        client.batch_execute(SHORT_LOCK_WAIT).await.map_err(from_driver)?;
        return Ok(StepResult::Locked);
    }
    Ok(StepResult::Refused(from_driver(error).message))
}

/// Returns a warning for each step that PostgreSQL refuses. The other steps wait neither for it nor for a locked role.
async fn run(
    client: &Client,
    steps: Vec<RoleStep>,
    locked: &mut BTreeSet<String>,
) -> Result<Vec<SqlError>, SqlError> {
    let mut warnings = Vec::new();
    // Names that belong to another role, or to none.
    let mut unbound = BTreeSet::new();
    for RoleStep { kind, role, group, sql, instead } in steps {
        if group.iter().chain([&role]).any(|name| unbound.contains(name)) {
            continue;
        }
        // A further change of a locked role could hide the tenant's commit from the next sync. Memberships are other rows.
        let is_skipped = group.is_none() && locked.contains(&role);
        let result = if is_skipped { StepResult::Locked } else { attempt(client, &sql).await? };
        if result == StepResult::Done {
            continue;
        }
        unbound.extend(matches!(kind, StepKind::Rename | StepKind::Create).then(|| role.clone()));
        let StepResult::Refused(why) = result else {
            locked.insert(role);
            continue;
        };
        let replacement = match instead {
            Some(instead) => Some(attempt(client, &instead).await?),
            None => None,
        };
        locked.extend((replacement == Some(StepResult::Locked)).then(|| role.clone()));
        let is_replaced = replacement == Some(StepResult::Done);
        // A role that cannot be dropped is an orphan, which has a warning of its own.
        if kind != StepKind::Drop && !(is_replaced && kind == StepKind::Grant) {
            warnings.push(SqlError::warning(format!("role \"{role}\" is not as at the server: {why}")));
        }
    }
    Ok(warnings)
}

#[cfg(test)]
mod tests;
