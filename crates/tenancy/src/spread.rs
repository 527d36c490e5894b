//! Takes a session's committed changes to its server's other databases, and tells the client how far they have come.

use crate::context::Tenancy;
use crate::errors::Outcome;
use crate::requests::{PATIENCE, TenancyRequest};
use quorate_model::notice_tag::NoticeTag;
use quorate_model::{Database, Feature, ServerId, SqlError};
use quorate_proxy::route::Target;
use quorate_proxy::{POSSIBLE_REVOCATION, revokes_login};
use std::collections::BTreeSet;
use tokio::time::Instant;

const ALL_OTHERS: &str = "the server's other databases";

pub async fn spread(tenancy: &Tenancy, by: Target, mut mentioned: Vec<String>) -> Outcome {
    let is_question = mentioned == [POSSIBLE_REVOCATION];
    let revokes = revokes_login(&mentioned) || has_changed_logins(tenancy, &by).await.unwrap_or(is_question);
    if is_question && !revokes {
        return Outcome::default();
    }
    let sets_password = mentioned.iter().any(|word| word == "password");
    if tenancy.map().servers.get(&by.server).is_none_or(|server| server.admin != by.user) {
        mentioned.clear();
    }
    let publish = TenancyRequest::Publish { mentioned };
    let mut outcome = match tenancy.ask(by.database, &publish, Instant::now() + PATIENCE).await {
        Ok(outcome) => outcome,
        Err(error) => {
            let map = tenancy.map();
            let has_others = map.databases_of(by.server).nth(1).is_some();
            let refusal = (revokes && has_others).then(|| unconfirmed(ALL_OTHERS));
            return Outcome { warnings: vec![later(ALL_OTHERS, error)], error: refusal };
        }
    };
    // A password that was overruled may be another session's.
    outcome.warnings.extend(outcome.error.take_if(|error| error.code == SqlError::RETRY && !sets_password));
    let is_published =
        !outcome.warnings.iter().any(|warning| NoticeTag::of(warning) == Some(NoticeTag::UnpublishedRoles));
    // The next login here must know the role's server and password.
    let is_current = tenancy.current_map().await.is_ok();
    // A database that sleeps follows before its next login.
    let is_meant = |other: &Database| other.id != by.database && !other.is_asleep();
    let mut unsynced = BTreeSet::new();
    for (name, answer) in tenancy.ask_others(by.server, is_meant, &TenancyRequest::Follow, PATIENCE).await {
        match answer {
            Ok(other) => outcome
                .warnings
                .extend(other.warnings.into_iter().map(|error| error.detail(format!("In database {name}.")))),
            Err(error) if error.code == SqlError::UNKNOWN_DATABASE => {}
            Err(error) => {
                outcome.warnings.push(later(&format!("database \"{name}\""), error));
                unsynced.insert(name);
            }
        }
    }
    if revokes && outcome.error.is_none() {
        outcome.error = match is_published && is_current {
            true => confirm(tenancy, by.server, &unsynced).await.err(),
            false => Some(unconfirmed(ALL_OTHERS)),
        };
    }
    outcome
}

async fn has_changed_logins(tenancy: &Tenancy, by: &Target) -> Result<bool, SqlError> {
    // A node of release 0.9 cannot be asked, and would not check logins against the map either.
    if !tenancy.map().supports(Feature::AccessControl) {
        return Ok(false);
    }
    let answer = tenancy.ask(by.database, &TenancyRequest::ChangedLogins, Instant::now() + PATIENCE).await?;
    Ok(!answer.warnings.is_empty())
}

/// A database that has not synced refuses a revoked login all the same, if its primary's node has the current map.
async fn confirm(tenancy: &Tenancy, server: ServerId, unsynced: &BTreeSet<String>) -> Result<(), SqlError> {
    let map = tenancy.map();
    let databases =
        Vec::from_iter(map.databases_of(server).filter(|database| unsynced.contains(&database.name)));
    let node_of = |database: &Database| database.node_of(database.current.primary);
    let nodes = databases.iter().copied().filter_map(node_of).collect();
    let lagging = tenancy.parts.map.lagging(nodes).await;
    match databases.iter().find(|database| node_of(database).is_none_or(|node| lagging.contains(&node))) {
        Some(database) => Err(unconfirmed(&format!("database \"{}\"", database.name))),
        None => Ok(()),
    }
}

fn later(whom: &str, why: SqlError) -> SqlError {
    SqlError::warning(format!("the change has not reached {whom} yet"))
        .detail(why.message)
        .hint("It follows by itself.")
}

fn unconfirmed(place: &str) -> SqlError {
    SqlError::unknown_completion(format!("the former login may still work in {place}"))
        .detail("The change is committed in this database.")
        .hint("To confirm it, run ALTER ROLE … PASSWORD, NOLOGIN or DROP ROLE IF EXISTS until that succeeds.")
}
