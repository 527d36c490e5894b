//! Checks each login against the map, at the node of the primary.
//!
//! A lock, a failover or a wake can delay a sync for any time. So what the server has changed since the database's last
//! sync counts before the instance has it. Otherwise the instance decides, because its own changes may be unpublished.

use super::changes::{KnownRole, is_just_restored};
use super::held::foreign_role;
use crate::context::Tenancy;
use crate::errors::from_json;
use crate::requests::PATIENCE;
use quorate_model::roles::{PASSWORD, RoleChange, RoleFields, ServerRoles};
use quorate_model::tenants::IS_NEW;
use quorate_model::{DatabaseId, GateReport};
use quorate_proxy::RoleRecord;
use serde::Deserialize;
use tokio::time::Instant;

const MAP_IS_BEHIND: &str = "the primary's node has not caught up with the cluster map";
const OWN_PASSWORD: &str = "SELECT rolpassword FROM pg_authid WHERE rolname = $1";
const HAS_PASSED: &str = "SELECT 'yes' WHERE $1::timestamptz < now()";

/// A role in the instance. It has no `Debug`, because of the verifier.
#[derive(Deserialize)]
struct HeldLogin {
    password: Option<String>,
    may_log_in: bool,
    is_expired: bool,
    is_foreign: bool,
    /// The version of the server's roles at the last sync.
    version: u64,
    /// The role after that sync.
    known: Option<KnownRole>,
}

/// See [`quorate_proxy::ServerAgent::check_login`]. No majority is needed.
pub async fn check_login(
    tenancy: &Tenancy,
    id: DatabaseId,
    name: &str,
    record: RoleRecord,
) -> Result<Option<RoleRecord>, String> {
    let map = tenancy.map();
    let database = map.databases.get(&id).ok_or(MAP_IS_BEHIND)?;
    let server = map.servers.get(&database.server).ok_or(MAP_IS_BEHIND)?;
    let gate = tenancy.parts.gates.find(id).ok_or("the primary has moved")?;
    // A map that shows this node's promotion has every revocation that was confirmed without this node.
    let shows_promotion = database.node_of(database.current.primary) == Some(tenancy.parts.peers.me())
        && matches!(gate.report(), GateReport::Open(open) if open.term() <= database.epoch.term());
    // A node whose copy of the map has failed cannot catch up, and must not keep every client out.
    if !shows_promotion && tenancy.parts.map.fault().borrow().is_none() {
        return Err(MAP_IS_BEHIND.to_owned());
    }
    if name == server.admin {
        let follows_map = map.is_password_due(id) || map.follows_region(server.id);
        let password = match follows_map || record.password.as_ref() == Some(&server.verifier) {
            true => Some(server.verifier.clone()),
            // The record is older than the map, and the instance may have got its server's password since.
            false => gate.read_text(OWN_PASSWORD, name).await?,
        };
        return Ok(Some(RoleRecord { password, ..record }));
    }
    let Some(roles) = map.tenants.roles.get(&server.id) else { return Ok(Some(record)) };
    let at_server = roles.named(name).map(|(_, fields)| fields);
    let until = at_server.map_or("", |fields| fields.get("until"));
    let has_expired = !matches!(until, "" | "infinity") && gate.read_text(HAS_PASSED, until).await?.is_some();
    if !has_expired && at_server.is_some_and(|fields| admits(fields, &record)) {
        return Ok(Some(record));
    }
    let sql = include_str!("login.sql").replace("{foreign}", &foreign_role(&server.admin));
    let held = gate.read_text(&sql, name).await?.ok_or("the database has not got its server's roles yet")?;
    let held: HeldLogin = serde_json::from_str(&held).map_err(|error| from_json(error).message)?;
    // A new database's baseline may be from another server.
    if held.version > roles.version && !map.has_flag(id, &IS_NEW) {
        return Err(MAP_IS_BEHIND.to_owned());
    }
    let merged = held.merge(name, roles, has_expired, is_just_restored(&map, id));
    Ok(merged.map(|login| RoleRecord {
        password: login.password,
        may_log_in: login.may_log_in,
        expired: login.is_expired,
        ..record
    }))
}

/// Remembers that a sync publishes a change of a login, because the session that made it may not have asked yet.
pub fn note_revocations(tenancy: &Tenancy, id: DatabaseId, changes: &[RoleChange]) {
    let has_login_field =
        |fields: &RoleFields| ["login", PASSWORD, "until"].iter().any(|field| fields.0.contains_key(*field));
    let revokes = |change: &RoleChange| {
        change.id.is_some() && (change.is_renamed || change.fields.as_ref().is_none_or(has_login_field))
    };
    let mut recent = tenancy.revoked_at.lock();
    recent.retain(|_, at| at.elapsed() < PATIENCE);
    if changes.iter().any(revokes) {
        recent.insert(id, Instant::now());
    }
}

/// Whether a primary on this node has a change of a login that is unpublished, or was only just published.
pub async fn has_changed_logins(tenancy: &Tenancy, id: DatabaseId) -> Result<bool, String> {
    let map = tenancy.map();
    let database = map.databases.get(&id).ok_or(MAP_IS_BEHIND)?;
    let server = map.servers.get(&database.server).ok_or(MAP_IS_BEHIND)?;
    let gate = tenancy.parts.gates.find(id).ok_or("the primary has moved")?;
    let admin = quorate_proxy::sql::quote::literal(&server.admin);
    let sql = include_str!("changed_logins.sql").replace("{admin}", &admin);
    let is_unpublished = gate.read_text(&sql, &server.verifier).await?.is_some();
    Ok(is_unpublished || tenancy.revoked_at.lock().get(&id).is_some_and(|at| at.elapsed() < PATIENCE))
}

fn admits(at_server: &RoleFields, record: &RoleRecord) -> bool {
    at_server.get("login") == "true"
        && at_server.get(PASSWORD) == record.password.as_deref().unwrap_or_default()
}

impl HeldLogin {
    /// Returns the login as the next sync leaves it, except that no lock-out is lifted early. `has_expired` says whether
    /// the server's `VALID UNTIL` has passed.
    fn merge(
        mut self,
        name: &str,
        server: &ServerRoles,
        has_expired: bool,
        is_restored: bool,
    ) -> Option<HeldLogin> {
        let is_named_here = self.known.as_ref().is_none_or(|known| known.name != name);
        if self.is_foreign || is_named_here && !is_restored {
            return Some(self);
        }
        let id = self.known.as_ref().and_then(|known| known.id);
        let is_inherited = || server.roles.values().any(|role| role.inherited.as_deref() == Some(name));
        let Some((_, at_server)) = server.named(name) else {
            return (id.is_none() && !is_inherited()).then_some(self);
        };
        // The holder of a name's new password must not get the rights of the role that had the name before.
        if id
            .and_then(|id| server.roles.get(&id))
            .is_some_and(|role| role.fields.is_some() && role.name != name)
        {
            return None;
        }
        let baseline = self.known.take().filter(|_| !is_restored);
        let changed = |field: &str| {
            let value = at_server.0.get(field)?;
            baseline.as_ref().is_none_or(|known| known.fields.get(field) != value).then_some(value)
        };
        self.password = changed(PASSWORD).cloned().or(self.password);
        self.may_log_in &= changed("login").is_none_or(|value| value == "true");
        self.is_expired |= has_expired && changed("until").is_some();
        Some(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_model::roles::ServerRole;

    fn fields(password: &str) -> RoleFields {
        RoleFields([(PASSWORD.to_owned(), password.to_owned())].into())
    }

    /// The role `web`, whose password was `old` at the last sync.
    fn held(password: &str) -> HeldLogin {
        let known = KnownRole { id: Some(1), name: "web".into(), fields: fields("old"), is_orphan: false };
        let password = Some(password.to_owned());
        HeldLogin {
            password,
            may_log_in: true,
            is_expired: false,
            is_foreign: false,
            version: 1,
            known: Some(known),
        }
    }

    #[test]
    fn what_the_server_has_changed_counts_and_otherwise_the_instance() {
        let cases = [
            (held("old"), vec![("web", "new")], false, Some("new")),
            (held("own"), vec![("web", "old")], false, Some("own")),
            (held("own"), vec![("web", "new")], false, Some("new")),
            (held("own"), vec![("web", "old")], true, Some("old")),
            (held("old"), vec![], false, None),
            (held("old"), vec![("renamed", "old"), ("web", "new")], false, None),
            (HeldLogin { known: None, ..held("own") }, vec![], false, Some("own")),
            (HeldLogin { is_foreign: true, ..held("old") }, vec![("web", "new")], false, Some("old")),
        ];
        for (at, (login, roles, is_restored, expected)) in cases.into_iter().enumerate() {
            let roles = roles.into_iter().map(|(name, password)| ServerRole {
                name: name.to_owned(),
                inherited: None,
                fields: Some(fields(password)),
            });
            let server = ServerRoles { version: 2, roles: (1..).zip(roles).collect() };
            let merged = login.merge("web", &server, false, is_restored);
            assert_eq!(merged.and_then(|login| login.password).as_deref(), expected, "case {at}");
        }
    }
}
