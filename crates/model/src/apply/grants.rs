//! The commands that record and revoke granted logins.

use crate::access::{GrantRecord, MAX_GRANTS};
use crate::{CommandError, Extensible, PartitionMap};
use std::collections::BTreeMap;

impl PartitionMap {
    pub(super) fn report_grants(
        &mut self,
        held: BTreeMap<String, Extensible<GrantRecord>>,
        ended: &[String],
    ) -> Result<(), CommandError> {
        let mut grants = self.grants.clone();
        grants.retain(|_, grant| self.nodes.contains_key(&grant.0.node));
        for name in ended {
            grants.remove(name);
        }
        for (name, mut grant) in held {
            // The node may not have heard of the revocation yet.
            grant.0.is_revoked |= grants.get(&name).is_some_and(|known| known.0.is_revoked);
            grants.insert(name, grant);
        }
        if grants.len() > MAX_GRANTS {
            let reason = format!("a cluster has at most {MAX_GRANTS} granted logins");
            return Err(CommandError::LimitReached(reason));
        }
        self.grants = grants;
        Ok(())
    }

    pub(super) fn revoke_grant(&mut self, name: &str) {
        if let Some(Extensible(grant)) = self.grants.get_mut(name) {
            grant.is_revoked = true;
        }
    }

    pub(super) fn revoke_grants_of(&mut self, owner: &str) {
        for Extensible(grant) in self.grants.values_mut() {
            grant.is_revoked |= grant.owner == owner;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, NodeId, NodeRecord};

    #[test]
    fn a_late_report_does_not_bring_a_revoked_grant_back() {
        let mut map = PartitionMap::default();
        map.apply(Command::RegisterNode(NodeRecord::sample(NodeId(1)))).unwrap();
        let grant = GrantRecord { node: NodeId(1), ..GrantRecord::default() };
        let held = BTreeMap::from([("g".to_owned(), Extensible(grant))]);
        map.report_grants(held.clone(), &[]).unwrap();
        map.revoke_grant("g");
        map.report_grants(held, &[]).unwrap();
        assert!(map.grants["g"].0.is_revoked);
        map.report_grants(BTreeMap::new(), &["g".to_owned()]).unwrap();
        assert!(map.grants.is_empty());
    }
}
