//! When a base backup or a proof is due, by what the map says. Pure.

use quorate_model::backups::settings::ArchivePolicy;
use quorate_model::backups::{ArchiveRecord, RequestedJobKind};
use quorate_model::{Database, Lsn};

/// Bytes of log a second, until a proof has measured the database's own.
pub const USUAL_REPLAY_RATE: u64 = 32_000_000;
/// Bytes a second for the files of a base backup, from a store and from node to node.
pub const USUAL_COPY_RATE: u64 = 150_000_000;

/// A database that is dropped at once, as by a test suite, is spared its proof.
const FIRST_PROOF_AFTER_MS: u64 = 3_600_000;

/// Whether the last proof has failed on the base that is still the last.
pub fn is_base_damaged(record: &ArchiveRecord) -> bool {
    let base = record.contents.as_ref().and_then(|contents| contents.base);
    record.proof.as_ref().is_some_and(|proof| proof.failure.is_some() && Some(proof.base) == base)
}

/// `end` is how far the log is archived, and `size_bytes` the size of the data.
pub fn is_due(
    kind: RequestedJobKind,
    (database, record, policy): (&Database, &ArchiveRecord, &ArchivePolicy<'_>),
    (end, size_bytes): (Lsn, u64),
    now_ms: u64,
) -> bool {
    let Some(base) = record.contents_of(database).and_then(|contents| contents.base) else {
        return kind == RequestedJobKind::Base;
    };
    let has_passed = |since_ms: u64, ms: u64| now_ms.saturating_sub(since_ms) >= ms;
    let by_itself = match (kind, &record.proof, policy.proof_every_ms) {
        (RequestedJobKind::Base, proof, _) => {
            let rate = proof.as_ref().and_then(|proof| proof.replay_rate).unwrap_or(USUAL_REPLAY_RATE);
            // A shorter replay than the base's own download would save a restore little, and keep a standby reading.
            let replay_ms = policy.max_replay_ms.max(size_bytes / (USUAL_COPY_RATE / 1_000));
            is_base_damaged(record)
                || record.base_errand.error.is_some()
                || end.since(base.end) > rate.saturating_mul(replay_ms) / 1_000
                || has_passed(base.finished_ms, policy.base_every_ms())
        }
        (RequestedJobKind::Proof, _, None) => false,
        // The base may be replaced more often than that, so the age is the archive's.
        (RequestedJobKind::Proof, None, Some(every_ms)) => {
            let from_ms = record.contents.as_ref().and_then(|contents| contents.from_ms);
            from_ms.is_some_and(|from_ms| has_passed(from_ms, every_ms.min(FIRST_PROOF_AFTER_MS)))
        }
        (RequestedJobKind::Proof, Some(proof), Some(every_ms)) if proof.failure.is_some() => {
            !is_base_damaged(record) && has_passed(proof.at_ms, every_ms.min(FIRST_PROOF_AFTER_MS))
        }
        (RequestedJobKind::Proof, Some(proof), Some(every_ms)) => has_passed(proof.at_ms, every_ms),
    };
    by_itself || record.is_asked_for(kind)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use quorate_model::backups::settings::ArchiveSetting;
    use quorate_model::backups::{ArchiveContents, ArchivePlace, BackupProof, BaseNote};
    use quorate_model::{BackupCommand, Command, NodeId, NodeRecord, PartitionMap, Phase};

    const HOUR: u64 = 3_600_000;
    const DAY: u64 = 24 * HOUR;

    #[test]
    fn bases_follow_replay_age_and_damage_and_proofs_the_month() {
        let (mut map, placement) = (PartitionMap::default(), vec![NodeId(1), NodeId(2)]);
        placement.iter().for_each(|node| drop(map.apply(Command::RegisterNode(NodeRecord::sample(*node)))));
        map.apply(Command::CreateServer { name: "s".into(), admin: "a".into(), verifier: "v".into() })
            .unwrap();
        map.apply(Command::CreateDatabase { server: "s".into(), name: "d".into(), placement, now_ms: 0 })
            .unwrap();
        let id = map.database_named("s", "d").unwrap().id;
        map.databases.get_mut(&id).unwrap().phase = Phase::Stable;
        map.cluster_settings.insert(ArchiveSetting::Address.name().into(), "/a".into());
        let new =
            Some((ArchivePlace { address: "/a".into(), folder: "f".into(), keys: None }, uuid::Uuid::nil()));
        map.apply(Command::Backup(BackupCommand::Arrange { database: id, new, now_ms: 0 })).unwrap();
        let (database, mut record) = (&map.databases[&id], map.backups.written(id).unwrap().clone());
        let due = |record: &ArchiveRecord, end: u64, now_ms| {
            let about = (database, record, &map.archive_policy(database));
            [RequestedJobKind::Base, RequestedJobKind::Proof]
                .map(|kind| is_due(kind, about, (Lsn(end), 0), now_ms))
        };
        let based = |finished_ms, data_loss| {
            let base = Some(BaseNote { finished_ms, end: Lsn(0) });
            Some(ArchiveContents { data_loss, base, from_ms: Some(0), ..ArchiveContents::default() })
        };
        assert_eq!(due(&record, 0, DAY), [true, false]);
        record.contents = based(0, 1);
        assert_eq!(due(&record, 0, 0), [true, false], "the base of another branch");
        record.contents = based(0, 0);
        assert_eq!(
            [due(&record, 300 * USUAL_REPLAY_RATE, 0), due(&record, 0, HOUR)],
            [[false, false], [false, true]]
        );
        assert_eq!(due(&record, 300 * USUAL_REPLAY_RATE + 1, 0), [true, false]);
        let of_terabyte = |end| {
            let about = (database, &record, &map.archive_policy(database));
            is_due(RequestedJobKind::Base, about, (Lsn(end), 1 << 40), 0)
        };
        assert_eq!([200 << 30, 240 << 30].map(of_terabyte), [false, true]);
        record.base_errand.error = Some("a bad page".into());
        assert_eq!(due(&record, 0, 0), [true, false]);
        record.base_errand.error = None;

        let base = BaseNote { finished_ms: 0, end: Lsn(0) };
        let proof =
            BackupProof { at_ms: 0, base, restore_ms: 1, bytes: 1, replay_rate: Some(10), failure: None };
        record.proof = Some(proof.clone());
        assert_eq!([due(&record, 3_000, 6 * DAY), due(&record, 3_001, 0)], [[false, false], [true, false]]);
        assert_eq!([due(&record, 0, 29 * DAY), due(&record, 0, 30 * DAY)], [[true, false], [true, true]]);
        record.proof = Some(BackupProof { failure: Some("a pack is damaged".into()), ..proof });
        assert_eq!(due(&record, 0, DAY), [true, false]);
        record.contents = based(1, 0);
        assert_eq!([due(&record, 0, 2), due(&record, 0, HOUR)], [[false, false], [false, true]]);
    }
}
