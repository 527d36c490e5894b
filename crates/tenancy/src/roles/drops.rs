//! Finds out whether a server's other databases depend on roles that one of them has dropped.

use crate::context::Tenancy;
use crate::requests::TenancyRequest;
use quorate_model::roles::RoleChange;
use quorate_model::{Database, SqlError};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long another database gets to answer, including its wake.
const PATIENCE: Duration = Duration::from_secs(3);

/// The dropped roles that must come back, each with the reason.
pub async fn refused(
    tenancy: &Tenancy,
    database: &Database,
    drops: Vec<RoleChange>,
) -> BTreeMap<String, SqlError> {
    let mut refused = BTreeMap::new();
    if drops.is_empty() {
        return refused;
    }
    let map = tenancy.map();
    // The map knows what a sleeper needs of the server's roles, but not of those from before release 0.7.
    let recorded = |other: &Database| {
        map.slept_needed_roles(other).filter(|_| drops.iter().all(|role| role.id.is_some()))
    };
    for other in map.databases_of(database.server) {
        let needed = recorded(other).unwrap_or_default();
        for role in drops.iter().filter(|role| role.id.is_some_and(|id| needed.contains(&id))) {
            refused.insert(role.name.clone(), kept_role(&role.name, &other.name));
        }
    }
    let question = TenancyRequest::Dependents { roles: drops.iter().map(|role| role.name.clone()).collect() };
    let is_asked = |other: &Database| other.id != database.id && recorded(other).is_none();
    for (name, answer) in tenancy.ask_others(database.server, is_asked, &question, PATIENCE).await {
        let other = map.databases.called(&name, Some(database.server)).pop();
        match answer {
            Ok(answer) => {
                for SqlError { message: role, .. } in answer.warnings {
                    refused.insert(role.clone(), kept_role(&role, &name));
                }
            }
            Err(_) if other.is_some_and(Database::is_asleep) => {
                for role in &drops {
                    refused.entry(role.name.clone()).or_insert_with(|| unchecked_role(&role.name, &name));
                }
            }
            // A database that should be running must not prevent a revocation. The client is warned that it has not followed.
            Err(_) => {}
        }
    }
    refused
}

fn unchecked_role(role: &str, database: &str) -> SqlError {
    SqlError::in_use(format!(
        "role \"{role}\" cannot be dropped because database \"{database}\" did not wake in time"
    ))
    .detail("Objects there may depend on it. The role is back; all else that the transaction did stays.")
    .hint("Log in to that database, and repeat the statement. To lock the role out at once, use ALTER ROLE … NOLOGIN.")
}

fn kept_role(role: &str, database: &str) -> SqlError {
    SqlError::has_dependents(format!("role \"{role}\" cannot be dropped because some objects depend on it"))
        .detail(format!(
            "They are in database {database}. The role is back; all else that the transaction did stays."
        ))
        .hint("Run REASSIGN OWNED and DROP OWNED there first, after GRANT of the role to yourself.")
}
