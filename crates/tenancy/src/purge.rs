//! Decides when the data of a dropped database is given up. Pure.

use quorate_model::tenants::TenantState;
use quorate_model::{DatabaseId, DiskReport, DiskState, NodeId};

/// A mistake is usually noticed within this time, in which only a disk in danger takes the data.
const GRACE_MS: u64 = 10 * 60 * 1_000;

pub fn expired(book: &TenantState, keep_ms: u64, now_ms: u64) -> Vec<DatabaseId> {
    let due = book
        .dropped
        .values()
        .filter(|kept| !kept.is_surplus() && kept.at_ms.saturating_add(keep_ms) <= now_ms);
    due.map(|kept| kept.record.id).collect()
}

/// The oldest with a copy on `node`, if its disk is too full for new copies. A database with commits that its backups
/// lack comes last, and only if the disk is in danger.
pub fn for_disk_space(
    book: &TenantState,
    node: NodeId,
    disk: &DiskReport,
    limit_percent: u64,
    now_ms: u64,
    has_unarchived_commits: impl Fn(DatabaseId) -> bool,
) -> Option<DatabaseId> {
    let oldest = book
        .dropped
        .values()
        .filter(|kept| !kept.is_surplus() && kept.has_copy_on(node))
        .min_by_key(|kept| (has_unarchived_commits(kept.record.id), kept.number))?;
    let is_in_danger = matches!(disk.state, DiskState::NearlyFull | DiskState::Full);
    let is_over_limit =
        disk.total_bytes.saturating_sub(disk.free_bytes) > disk.total_bytes / 100 * limit_percent;
    let is_dispensable = oldest.at_ms + GRACE_MS <= now_ms && !has_unarchived_commits(oldest.record.id);
    (is_in_danger || is_over_limit && is_dispensable).then_some(oldest.record.id)
}

#[deprecated(note = "use for_disk_space, which spares unarchived commits")]
pub fn for_room(
    book: &TenantState,
    node: NodeId,
    disk: &DiskReport,
    limit_percent: u64,
    now_ms: u64,
) -> Option<DatabaseId> {
    for_disk_space(book, node, disk, limit_percent, now_ms, |_| false)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use quorate_model::{Command, NodeRecord, PartitionMap, Phase, TenantCommand};

    #[test]
    fn the_oldest_gives_way_and_at_first_only_to_a_disk_in_danger() {
        let mut map = PartitionMap::default();
        let mut apply = |command| map.apply(command).map(drop).unwrap();
        (1..=3).for_each(|id| apply(Command::RegisterNode(NodeRecord::sample(NodeId(id)))));
        apply(Command::CreateServer { name: "s".into(), admin: "a".into(), verifier: "v".into() });
        for name in ["a", "b"] {
            apply(Command::CreateDatabase {
                server: "s".into(),
                name: name.into(),
                placement: vec![NodeId(1), NodeId(2)],
                now_ms: 0,
            });
        }
        let ids = ["b", "a"].map(|name| {
            let id = map.database_named("s", name).unwrap().id;
            map.databases.get_mut(&id).unwrap().phase = Phase::Stable;
            let drop =
                TenantCommand::Drop { server: "s".into(), name: name.into(), now_ms: 0, by: String::new() };
            map.apply(Command::Tenant(drop)).map(|_| id).unwrap()
        });
        let purged_beside = |unarchived: &[DatabaseId], node, free_bytes, state, now_ms| {
            let disk = DiskReport {
                directory: String::new(),
                keeps: Vec::new(),
                total_bytes: 100,
                free_bytes,
                state,
            };
            for_disk_space(&map.tenants, NodeId(node), &disk, 80, now_ms, |id| unarchived.contains(&id))
        };
        assert_eq!(purged_beside(&ids[..1], 1, 19, DiskState::Healthy, GRACE_MS), Some(ids[1]));
        assert_eq!(purged_beside(&ids, 1, 19, DiskState::Healthy, GRACE_MS), None);
        assert_eq!(purged_beside(&ids, 1, 2, DiskState::NearlyFull, GRACE_MS), Some(ids[0]));
        let purged = |node, free_bytes, state, now_ms| purged_beside(&[], node, free_bytes, state, now_ms);
        assert_eq!(purged(1, 19, DiskState::Healthy, GRACE_MS), Some(ids[0]));
        assert_eq!(purged(1, 2, DiskState::NearlyFull, 0), Some(ids[0]));
        let spared = [
            purged(1, 20, DiskState::Healthy, GRACE_MS),
            purged(1, 19, DiskState::Healthy, 0),
            purged(3, 0, DiskState::Full, 0),
        ];
        assert_eq!(spared, [None; 3]);
    }
}
