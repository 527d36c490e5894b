//! The command that makes one database's changes of roles those of its server.

use crate::roles::{MAX_ROLE_BYTES, MAX_ROLES, MEMBER_OF, RoleChange, RoleFields, ServerRole, ServerRoles};
use crate::{CommandError, CommandResult, PartitionMap, ServerId};
use std::collections::{BTreeMap, BTreeSet};

impl PartitionMap {
    pub(super) fn change_roles(
        &mut self,
        server: ServerId,
        changes: Vec<RoleChange>,
    ) -> Result<CommandResult, CommandError> {
        if !self.servers.contains_key(&server) {
            return Err(CommandError::NoSuchServer(server.to_string()));
        }
        let mut next = self.tenants.roles.get(&server).cloned().unwrap_or_default();
        next.change(changes);
        next.check()?;
        let version = next.version;
        self.tenants.roles.insert(server, next);
        Ok(CommandResult::Version(version))
    }
}

impl ServerRoles {
    /// Drops and renames happen first and together, as two roles may have swapped their names. Fields speak of the
    /// names after that.
    pub fn change(&mut self, changes: Vec<RoleChange>) {
        let (moves, others): (Vec<_>, Vec<_>) =
            changes.into_iter().partition(|change| change.is_renamed || change.fields.is_none());
        let mut all = Vec::from_iter(moves.into_iter().map(|change| (self.id_for(&change), change)));
        let mut successors = BTreeMap::new();
        for (id, change) in &all {
            // Another database may have dropped it meanwhile.
            let Some(role) = self.roles.get_mut(id).filter(|role| role.fields.is_some()) else { continue };
            let successor = change.fields.as_ref().map(|_| format!("{MEMBER_OF}{}", change.name));
            successors.insert(format!("{MEMBER_OF}{}", role.name), successor);
            match change.fields {
                Some(_) => role.name.clone_from(&change.name),
                None => role.fields = None,
            }
        }
        self.roles.retain(|_, role| role.fields.is_some() || role.inherited.is_some());
        // Memberships follow the role, and never pass to a later one of its name.
        for RoleFields(fields) in self.roles.values_mut().filter_map(|role| role.fields.as_mut()) {
            let moved =
                successors.iter().filter_map(|(former, next)| fields.remove(former).zip(next.clone()));
            let moved = Vec::from_iter(moved.map(|(value, field)| (field, value)));
            fields.extend(moved);
        }
        all.extend(others.into_iter().map(|change| (self.id_for(&change), change)));
        for (id, change) in all {
            let fields = self.roles.get_mut(&id).and_then(|role| role.fields.as_mut());
            if let Some((all, changed)) = fields.zip(change.fields) {
                all.0.extend(changed.0);
            }
        }
    }

    /// Counts the change, and adds its role under its former name if the server does not have it.
    fn id_for(&mut self, change: &RoleChange) -> u64 {
        self.version += 1;
        let former = change.inherited.as_ref().unwrap_or(&change.name);
        let id = change.id.or_else(|| self.named(former).map(|(id, _)| id)).unwrap_or_else(|| {
            let role = ServerRole { name: former.clone(), inherited: None, fields: Some(Default::default()) };
            self.roles.insert(self.version, role);
            self.version
        });
        if let Some(role) = self.roles.get_mut(&id).filter(|role| role.inherited.is_none()) {
            role.inherited.clone_from(&change.inherited);
        }
        id
    }

    pub(super) fn check(&self) -> Result<(), CommandError> {
        let (mut names, mut bytes) = (BTreeSet::new(), 0);
        for role in self.roles.values() {
            if role.fields.is_some() && !names.insert(&role.name) {
                return Err(CommandError::AlreadyExists(format!("role {:?}", role.name)));
            }
            let fields = role.fields.iter().flat_map(|fields| &fields.0);
            bytes += role.name.len() + fields.map(|(name, value)| name.len() + value.len()).sum::<usize>();
        }
        if names.len() > MAX_ROLES || bytes > MAX_ROLE_BYTES {
            return Err(CommandError::LimitReached(format!(
                "a server has at most {MAX_ROLES} roles, in {MAX_ROLE_BYTES} bytes"
            )));
        }
        Ok(())
    }
}
