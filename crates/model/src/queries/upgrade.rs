//! What an upgrade keeps in the cluster's settings: the release that it holds, and the command that runs it.
//!
//! They are text, so the release that is being replaced stores them without knowing them.

use crate::{Command, Facts, PartitionMap, Release};

const HELD: &str = "upgrade.held";
/// The id of a command follows. The value is the end of its claim, in Unix milliseconds.
const CLAIM: &str = "upgrade.claim.";
/// How long a claim outlives a command that was killed.
pub const CLAIM_MS: u64 = 30_000;

impl PartitionMap {
    /// The release that must still be able to read the map, whatever the nodes run.
    pub fn held_release(&self) -> Option<Release> {
        self.cluster_settings.get(HELD).map(|release| Release::of(release))
    }

    fn claims(&self) -> impl Iterator<Item = (&str, u64)> {
        let settings = self.cluster_settings.iter();
        settings.filter_map(|(name, until_ms)| Some((name.strip_prefix(CLAIM)?, until_ms.parse().ok()?)))
    }

    /// The commands whose claims have not lapsed.
    pub fn upgrade_claimants(&self, now_ms: u64) -> impl Iterator<Item = &str> {
        self.claims().filter(move |(_, until_ms)| now_ms < *until_ms).map(|(id, _)| id)
    }

    /// Makes or renews a claim. Settings have no compare-and-set, so each command writes a name of its own, and has the
    /// upgrade only if it then finds no other.
    pub fn claim_upgrade(&self, id: &str, now_ms: u64) -> Command {
        let lapsed = self.claims().filter(|(_, until_ms)| *until_ms <= now_ms);
        let mut changes: Facts = lapsed.map(|(id, _)| (format!("{CLAIM}{id}"), String::new())).collect();
        changes.insert(format!("{CLAIM}{id}"), (now_ms + CLAIM_MS).to_string());
        Command::SetClusterSettings(changes)
    }

    /// The command that holds the oldest release that runs, unless one is held.
    pub fn hold_release(&self) -> Option<Command> {
        let oldest = self.nodes.values().map(|node| Release::of(&node.version)).min()?;
        self.held_release().is_none().then(|| set(HELD.to_owned(), oldest.to_string()))
    }
}

pub fn end_claim(id: &str) -> Command {
    set(format!("{CLAIM}{id}"), String::new())
}

pub fn end_hold() -> Command {
    set(HELD.to_owned(), String::new())
}

fn set(name: String, value: String) -> Command {
    Command::SetClusterSettings([(name, value)].into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::release::ReplayedFeature;
    use crate::{NodeId, NodeRecord};

    fn register(map: &mut PartitionMap, id: u64, version: &str) {
        let record = NodeRecord { version: version.to_owned(), ..NodeRecord::sample(NodeId(id)) };
        map.apply(Command::RegisterNode(record)).unwrap();
    }

    #[test]
    fn a_hold_outlasts_the_last_old_node() {
        let map = &mut PartitionMap::default();
        register(map, 1, "0.9.0");
        register(map, 2, "0.8.3");
        map.apply(map.hold_release().unwrap()).unwrap();
        register(map, 2, "0.9.0");
        assert_eq!(map.hold_release(), None, "a resumed upgrade keeps the older hold");
        assert!(map.supports_replayed(ReplayedFeature::ManyDatabases));
        assert!(!map.supports_replayed(ReplayedFeature::Repair));
        map.apply(end_hold()).unwrap();
        assert!(map.supports_replayed(ReplayedFeature::Repair));
    }

    #[test]
    fn rival_claims_see_each_other_until_they_lapse() {
        let map = &mut PartitionMap::default();
        for claim in [map.claim_upgrade("a", 0), map.claim_upgrade("b", 5)] {
            map.apply(claim).unwrap();
        }
        assert_eq!(Vec::from_iter(map.upgrade_claimants(5)), ["a", "b"]);
        assert_eq!(Vec::from_iter(map.upgrade_claimants(CLAIM_MS)), ["b"]);
        map.apply(map.claim_upgrade("b", CLAIM_MS)).unwrap();
        map.apply(end_claim("b")).unwrap();
        assert!(map.cluster_settings.is_empty());
    }
}
