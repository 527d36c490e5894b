//! Tells the tenant's changes in a database from those that are due there. Pure.

use super::held::{ATTRIBUTES, HeldRole, HeldRoles, SETTING, is_right};
use super::steps::WantedRole;
use quorate_model::backups::RESTORED_FROM;
use quorate_model::roles::{MEMBER_OF, PASSWORD, RoleChange, RoleFields, ServerRoles};
use quorate_model::tenants::IS_NEW;
use quorate_model::{DatabaseId, PartitionMap};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Of one role's settings at the server, with the names of those that it has reset.
pub const MAX_SETTING_BYTES: usize = 4_096;
/// Four times a SCRAM verifier.
const MAX_PASSWORD_BYTES: usize = 512;

/// A restore may end between a change and its sync. That change is old, and must not become the server's again.
pub fn is_just_restored(map: &PartitionMap, database: DatabaseId) -> bool {
    map.has_flag(database, &IS_NEW)
        && !map.is_just_taken_over(database)
        && map.database_fact(database, RESTORED_FROM).is_some()
}

/// Takes out what a role can make large by itself. It could otherwise fill its server's room, and no lock-out would get
/// through. Returns the names of those roles.
pub fn withhold_excess(changes: &mut [RoleChange], server: &ServerRoles) -> Vec<String> {
    let mut names = Vec::new();
    for RoleChange { id, name, fields, .. } in changes {
        let Some(RoleFields(changed)) = fields else { continue };
        let has = id.and_then(|id| server.roles.get(&id)?.fields.as_ref());
        let after = BTreeMap::from_iter(has.into_iter().flat_map(|has| &has.0).chain(&*changed));
        let settings = after.iter().filter(|(field, _)| field.starts_with(SETTING));
        let has_room =
            settings.map(|(field, value)| field.len() + value.len()).sum::<usize>() <= MAX_SETTING_BYTES;
        let count = changed.len();
        changed.retain(|field, value| match field.as_str() {
            PASSWORD => value.len() <= MAX_PASSWORD_BYTES,
            _ => has_room || !field.starts_with(SETTING),
        });
        names.extend((changed.len() < count).then(|| name.clone()));
    }
    names
}

/// A database's roles after the last sync.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Baseline {
    /// Of the server's roles. An older map says nothing about this database.
    pub version: u64,
    /// By oid.
    roles: BTreeMap<u32, KnownRole>,
    /// See [`Baseline::note_rights`]. Since 0.9.
    #[serde(default)]
    has_rights: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownRole {
    /// At the server. `None`: it is older than release 0.7, and the database's own.
    pub id: Option<u64>,
    pub name: String,
    pub fields: RoleFields,
    /// The server has dropped it, and objects here depend on it, as after a restore. Since 0.9.
    #[serde(default)]
    pub is_orphan: bool,
}

impl KnownRole {
    fn of(id: Option<u64>, held: &HeldRole) -> KnownRole {
        KnownRole { id, name: held.name.clone(), fields: held.fields.clone(), is_orphan: false }
    }
}

impl Baseline {
    /// Of a database that has never been looked at. What a session has just mentioned may be new.
    pub fn first(held: &HeldRoles, mentioned: &BTreeSet<String>) -> Baseline {
        let old = held.all.iter().filter(|role| !role.is_foreign);
        let old = old.filter(|role| role.name == held.admin || !mentioned.contains(&role.name));
        Baseline {
            version: 0,
            roles: old.map(|role| (role.oid, KnownRole::of(None, role))).collect(),
            has_rights: false,
        }
    }

    /// The rights that an operator has given before the admin login could are no change, and stay in their database.
    pub fn note_rights(&mut self, held: &HeldRoles, mentioned: &BTreeSet<String>) {
        if std::mem::replace(&mut self.has_rights, true) {
            return;
        }
        for role in held.all.iter().filter(|role| !role.is_foreign && !mentioned.contains(&role.name)) {
            for (field, value) in role.fields.0.iter().filter(|(field, _)| is_right(field)) {
                let known = self.roles.entry(role.oid).or_insert_with(|| KnownRole::of(None, role));
                known.fields.0.insert(field.clone(), value.clone());
            }
        }
    }

    /// The role that stands for a known one now. One that was dropped and made again is still the same.
    fn successor<'h>(&self, oid: u32, held: &'h HeldRoles) -> Option<&'h HeldRole> {
        let namesake =
            || held.named(&self.roles.get(&oid)?.name).filter(|role| !self.roles.contains_key(&role.oid));
        held.with_oid(oid).or_else(namesake)
    }

    /// By the oid that each has now.
    fn known(&self, held: &HeldRoles) -> BTreeMap<u32, &KnownRole> {
        self.roles.iter().filter_map(|(oid, known)| Some((self.successor(*oid, held)?.oid, known))).collect()
    }

    /// What has happened since the last sync.
    ///
    /// A database's own role counts only if the admin login has `mentioned` it. It may be another person than its
    /// namesake elsewhere, whose password it must not set by changing its own.
    pub fn changes(&self, held: &HeldRoles, mentioned: &BTreeSet<String>) -> Vec<RoleChange> {
        let mut changes = Vec::new();
        for (_, KnownRole { id, name, .. }) in
            self.roles.iter().filter(|(oid, _)| self.successor(**oid, held).is_none())
        {
            let inherited = id.is_none().then(|| name.clone());
            let drop = RoleChange { id: *id, inherited, name: name.clone(), is_renamed: false, fields: None };
            changes.extend((id.is_some() || mentioned.contains(name)).then_some(drop));
        }
        let known = self.known(held);
        let own = || {
            held.all.iter().filter(|role| !role.is_foreign).map(|role| (role, known.get(&role.oid).copied()))
        };
        // The memberships of a role end with it, or follow its name.
        let successors = BTreeMap::from_iter(
            self.roles.iter().map(|(oid, known)| (known.name.as_str(), self.successor(*oid, held))),
        );
        let field_now = |field: &String| match field.strip_prefix(MEMBER_OF) {
            Some(group) => {
                let now = successors.get(group).copied().unwrap_or_else(|| held.named(group));
                now.map(|now| format!("{MEMBER_OF}{}", now.name))
            }
            None => Some(field.clone()),
        };
        let differing = |role: &HeldRole, known: &KnownRole| {
            let before =
                known.fields.0.iter().filter_map(|(field, value)| Some((field_now(field)?, value.clone())));
            let before = RoleFields(before.collect());
            let all = role.fields.0.keys().chain(before.0.keys());
            BTreeSet::from_iter(all.filter(|field| role.fields.get(field) != before.get(field)).cloned())
        };
        let changed_fields = BTreeSet::from_iter(own().flat_map(|(role, known)| match known {
            Some(known) => differing(role, known),
            None => role.fields.0.keys().cloned().collect(),
        }));
        for (role, known) in own() {
            let is_renamed = known.is_some_and(|known| known.name != role.name);
            let mut fields = known.map(|known| differing(role, known)).unwrap_or_default();
            let is_changed = is_renamed || !fields.is_empty();
            // Whoever alters an orphan wants it back, so it is a new role to the server.
            let known =
                known.filter(|known| !(known.is_orphan && is_changed && mentioned.contains(&role.name)));
            let inherited = known
                .filter(|known| known.id.is_none() && role.name != held.admin)
                .map(|known| known.name.clone());
            let counts = match &inherited {
                Some(_) => {
                    mentioned.contains(&role.name)
                        && (is_changed || changed_fields.contains(&format!("{MEMBER_OF}{}", role.name)))
                }
                None => is_changed || known.is_none(),
            };
            if known.is_none() || inherited.is_some() {
                fields.extend(ATTRIBUTES.map(str::to_owned).into_iter().chain(role.fields.0.keys().cloned()));
            }
            let values = fields.into_iter().map(|field| (role.fields.get(&field).to_owned(), field));
            let fields = Some(RoleFields(values.map(|(value, field)| (field, value)).collect()));
            let id = known.and_then(|known| known.id);
            changes.extend(counts.then(|| RoleChange {
                id,
                inherited,
                name: role.name.clone(),
                is_renamed,
                fields,
            }));
        }
        changes
    }

    /// Takes out the passwords that the server has changed too, and returns the names of their roles. Whoever has held a
    /// role's lock during that change could otherwise undo it by a commit.
    pub fn withhold_overruled(&self, changes: &mut [RoleChange], server: &ServerRoles) -> Vec<String> {
        let mut names = Vec::new();
        for RoleChange { id, name, fields, .. } in changes {
            let at_server = id.and_then(|id| server.roles.get(&id)?.fields.as_ref()?.0.get(PASSWORD));
            let (Some(at_server), Some(RoleFields(changed))) = (at_server, fields) else { continue };
            let is_newer =
                self.roles.values().any(|known| known.id == *id && known.fields.get(PASSWORD) != at_server);
            if is_newer && changed.remove(PASSWORD).is_some_and(|own| own != *at_server) {
                names.push(name.clone());
            }
        }
        names
    }

    /// For a database whose changes never reach its server. Roles that the server lacks become the database's own. Returns
    /// a role of the server that was changed, which the sync then sets back.
    pub fn keep_local(
        &mut self,
        held: &HeldRoles,
        changes: Vec<RoleChange>,
        server: &ServerRoles,
    ) -> Option<String> {
        let mut overruled = None;
        for change in changes {
            let at_server = match change.id {
                Some(id) => server.roles.get(&id).and_then(|role| role.fields.as_ref()),
                None => {
                    server.named(change.inherited.as_ref().unwrap_or(&change.name)).map(|(_, fields)| fields)
                }
            };
            let Some(RoleFields(at_server)) = at_server else {
                self.roles.extend(held.named(&change.name).map(|role| (role.oid, KnownRole::of(None, role))));
                continue;
            };
            let differs = |(field, value): (&String, &String)| {
                at_server.get(field).is_some_and(|wanted| wanted != value)
            };
            if change.is_renamed || change.fields.is_none_or(|changed| changed.0.iter().any(differs)) {
                overruled = Some(change.name);
            }
        }
        overruled
    }

    pub fn orphans(&self) -> BTreeSet<String> {
        self.roles.values().filter(|known| known.is_orphan).map(|known| known.name.clone()).collect()
    }

    /// What brings a dropped role back, with its members.
    pub fn restoring(&self, name: &str, held: &HeldRoles) -> Vec<WantedRole> {
        let membership = format!("{MEMBER_OF}{name}");
        let wanted = |(oid, known): (&u32, &KnownRole)| {
            let now = self.successor(*oid, held);
            let fields = match known.name == name {
                true => known.fields.clone(),
                false => RoleFields(
                    [(
                        membership.clone(),
                        known.fields.0.get(&membership).filter(|_| now.is_some())?.clone(),
                    )]
                    .into(),
                ),
            };
            let name = now.map_or(&known.name, |now| &now.name).clone();
            Some(WantedRole { id: known.id, oid: now.map(|now| now.oid), name, fields: Some(fields) })
        };
        self.roles.iter().filter_map(wanted).collect()
    }

    /// Pairs the server's roles with the database's. Those with an `unpublished` change are left as they are.
    pub fn wanted(
        &self,
        held: &HeldRoles,
        server: &ServerRoles,
        unpublished: &[RoleChange],
    ) -> Vec<WantedRole> {
        let known = self.known(held);
        let is_live = |id: u64| server.roles.get(&id).is_some_and(|role| role.fields.is_some());
        let by_id = BTreeMap::from_iter(known.iter().filter_map(|(oid, known)| Some((known.id?, *oid))));
        let is_free = |oid: &u32| known.get(oid).and_then(|known| known.id).is_none_or(|id| !is_live(id));
        let is_own = |oid: &u32| known.get(oid).is_some_and(|known| known.id.is_none());
        let (mut wanted, mut taken) = (Vec::new(), BTreeSet::new());
        let oid_of = |name: &str| held.named(name).map(|role| role.oid);
        for (&id, role) in &server.roles {
            let inherited = role.inherited.as_deref().and_then(oid_of).filter(is_own);
            // A dropped role gives way to a later one of its name.
            let inherited = inherited.filter(|_| role.fields.is_some() || server.named(&role.name).is_none());
            let namesake = oid_of(&role.name).filter(|oid| role.fields.is_some() && is_free(oid));
            let bound = by_id.get(&id).copied().filter(|_| role.fields.is_some());
            let oid = [bound, inherited, namesake].into_iter().flatten().find(|oid| taken.insert(*oid));
            wanted.push(WantedRole {
                id: Some(id),
                oid,
                name: role.name.clone(),
                fields: role.fields.clone(),
            });
        }
        for (&id, &oid) in by_id.iter().filter(|(id, oid)| !is_live(**id) && !taken.contains(oid)) {
            wanted.push(WantedRole {
                id: Some(id),
                oid: Some(oid),
                name: known[&oid].name.clone(),
                fields: None,
            });
        }
        wanted.retain_mut(|role| {
            let now = role.oid.and_then(|oid| held.with_oid(oid));
            if role.name == held.admin {
                role.fields
                    .iter_mut()
                    .for_each(|fields| fields.0.retain(|field, _| !ATTRIBUTES.contains(&field.as_str())));
            }
            let is_foreign = now.into_iter().chain(held.named(&role.name)).any(|held| held.is_foreign);
            let is_admin_lost = now.is_some_and(|now| {
                (now.name == held.admin) != (role.name == held.admin && role.fields.is_some())
            });
            let waits =
                |change: &RoleChange| change.id.is_some() && change.id == role.id || change.name == role.name;
            !is_foreign && !is_admin_lost && !unpublished.iter().any(waits)
        });
        wanted
    }

    /// `held` has been brought as near to `wanted` as it goes.
    pub fn remember(
        &mut self,
        held: &HeldRoles,
        wanted: &[WantedRole],
        version: u64,
        unpublished: &[RoleChange],
        mentioned: &BTreeSet<String>,
    ) {
        self.version = version;
        let waiting = |known: &KnownRole| {
            unpublished
                .iter()
                .any(|c| c.id.is_some() && c.id == known.id || c.inherited.as_ref() == Some(&known.name))
        };
        // The session that has dropped a database's own role may have yet to tell.
        let is_untold = |known: &KnownRole| {
            known.id.is_none() && !mentioned.contains(&known.name) && held.named(&known.name).is_none()
        };
        let is_buried = |oid: u32| wanted.iter().any(|role| role.oid == Some(oid));
        self.roles.retain(|oid, known| {
            held.with_oid(*oid).is_some() || waiting(known) || is_untold(known) && !is_buried(*oid)
        });
        for role in wanted {
            let made = || {
                held.named(&role.name).filter(|now| {
                    role.oid.is_none() && role.fields.is_some() && !self.roles.contains_key(&now.oid)
                })
            };
            if let Some(now) = role.oid.and_then(|oid| held.with_oid(oid)).or_else(made) {
                self.roles.insert(
                    now.oid,
                    KnownRole { is_orphan: role.fields.is_none(), ..KnownRole::of(role.id, now) },
                );
            }
        }
    }
}
