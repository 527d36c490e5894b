#![allow(clippy::unwrap_used)]

use super::*;
use crate::backups::{ArchiveContents, BaseNote, NewRestore, Replacement, RestoreSpec, WrappedKeys};
use crate::sleep::SleepOffer;
use crate::unstored_end::UnstoredEnd;
use crate::{
    Command, DatabaseChange, Lsn, NodeId, NodeRecord, OperationId, OperationState, OperationStep,
    TenantCommand,
};

fn backup(map: &mut PartitionMap, command: BackupCommand) -> Applied {
    map.apply(Command::Backup(command))
}

fn set(map: &mut PartitionMap, owner: ArchiveOwner, setting: ArchiveSetting, value: &str) {
    backup(map, BackupCommand::Set { owner, setting, value: value.to_owned() }).unwrap();
}

fn place(address: &str) -> ArchivePlace {
    ArchivePlace {
        address: address.to_owned(),
        folder: format!("s{address}"),
        keys: Some(WrappedKeys(vec![1])),
    }
}

fn arrange(map: &mut PartitionMap, database: DatabaseId, address: &str) {
    let new = Some((place(address), uuid::Uuid::nil()));
    backup(map, BackupCommand::Arrange { database, new, now_ms: 0 }).unwrap();
}

fn advance(
    map: &mut PartitionMap,
    (operation, id): (OperationId, DatabaseId),
    change: DatabaseChange,
) -> Applied {
    let change = Some((map.databases[&id].version, change));
    map.apply(Command::Advance { operation, attempt: 0, step: OperationStep::Opening, change, now_ms: 0 })
}

fn begun(applied: Applied) -> (OperationId, DatabaseId) {
    let Ok(CommandResult::Operation { id, database }) = applied else { panic!("{applied:?}") };
    (id, database)
}

fn end(map: &mut PartitionMap, id: DatabaseId) {
    map.end_operation(map.databases[&id].operation.unwrap(), OperationState::Done, 0).unwrap();
}

const OPEN: DatabaseChange = DatabaseChange::Stabilize { lineage: None };

/// With the database `s.app`, which is archived to `/a`.
fn cluster() -> (PartitionMap, DatabaseId) {
    let mut map = PartitionMap::default();
    (1..=4).for_each(|id| drop(map.apply(Command::RegisterNode(NodeRecord::sample(NodeId(id))))));
    map.apply(Command::CreateServer { name: "s".into(), admin: "a".into(), verifier: "v".into() }).unwrap();
    let placement = [1, 2, 3].map(NodeId).into();
    let created = begun(map.apply(Command::CreateDatabase {
        server: "s".into(),
        name: "app".into(),
        placement,
        now_ms: 0,
    }));
    advance(&mut map, created, OPEN).unwrap();
    end(&mut map, created.1);
    set(&mut map, ArchiveOwner::Cluster, ArchiveSetting::Address, "/a");
    set(&mut map, ArchiveOwner::Cluster, ArchiveSetting::RecoveryKey, "age1");
    arrange(&mut map, created.1, "/a");
    (map, created.1)
}

fn restore(map: &mut PartitionMap, name: &str, replaces: Option<(DatabaseId, bool)>) -> Applied {
    let replaces =
        replaces.map(|(database, only_if_lost)| Replacement { database, only_if_lost, by: "x".into() });
    let order =
        RestoreSpec { source: place("/a"), branch: "b".into(), end: Lsn(1), is_same_server: true, replaces };
    let (server, name, placement) = ("s".to_owned(), name.to_owned(), [1, 2, 3].map(NodeId).into());
    let (facts, options) = Default::default();
    let new = NewRestore { server, name, former_server: None, placement, facts, options, order, now_ms: 0 };
    backup(map, BackupCommand::Restore(Box::new(new)))
}

#[test]
fn the_nearest_setting_decides_and_a_former_archive_is_continued() {
    let (mut map, app) = cluster();
    let written = |map: &PartitionMap| map.backups.written(app).map(|record| record.place.address.clone());
    let own = || ArchiveOwner::Database { server: "s".into(), name: "app".into() };
    set(&mut map, ArchiveOwner::Server("s".into()), ArchiveSetting::Address, "/b");
    arrange(&mut map, app, "/stale");
    assert_eq!(written(&map), None);
    (0..2).for_each(|_| arrange(&mut map, app, "/b"));
    assert_eq!(written(&map).unwrap(), "/b");
    set(&mut map, own(), ArchiveSetting::Address, "none");
    arrange(&mut map, app, "/b");
    assert_eq!(written(&map), None);
    set(&mut map, own(), ArchiveSetting::Address, "/a");
    arrange(&mut map, app, "/a");
    assert_eq!((written(&map).unwrap().as_str(), map.backups.of(app).count()), ("/a", 2));
}

#[test]
fn only_a_purge_forgets_the_keys_and_none_takes_them_from_a_restore() {
    let (mut map, app) = cluster();
    let id = map.backups.written(app).unwrap().id;
    let delete = || BackupCommand::Delete { archives: vec![id], now_ms: 0 };
    assert!(backup(&mut map, delete()).is_err());
    let (mut purged, mut read) = (map.clone(), map.clone());
    let purge = || Command::DropDatabase { server: "s".into(), name: "app".into(), now_ms: 0 };
    purged.apply(purge()).unwrap();
    assert_eq!(purged.backups.get(id).unwrap().place.keys, None);
    assert!(restore(&mut purged, "copy", None).is_err());
    begun(restore(&mut read, "copy", None));
    assert!(matches!(read.apply(purge()), Err(CommandError::Busy(_))));

    let (server, name, by) = ("s".into(), "app".into(), String::new());
    map.apply(Command::Tenant(TenantCommand::Drop { server, name, now_ms: 0, by })).unwrap();
    end(&mut map, app);
    map.apply(Command::Tenant(TenantCommand::Purge(vec![app]))).unwrap();
    backup(&mut map, BackupCommand::Forget(id)).unwrap();
    let (_, copy) = begun(restore(&mut map, "app", None));
    assert!(matches!(backup(&mut map, delete()), Err(CommandError::Busy(_))));
    assert!(map.backups.get(id).unwrap().place.keys.is_some());
    end(&mut map, copy);
    backup(&mut map, delete()).unwrap();
    assert_eq!(map.backups.get(id).unwrap().place.keys, None);
}

#[test]
fn a_restore_in_place_and_its_undo_are_one_entry_each() {
    let (mut map, app) = cluster();
    let named = |map: &PartitionMap| map.database_named("s", "app").unwrap().id;
    let restoring @ (operation, new) = begun(restore(&mut map, "app", Some((app, false))));
    assert!(matches!(restore(&mut map, "app", Some((app, false))), Err(CommandError::Busy(_))));
    assert_eq!((named(&map), map.lasting_name(&map.databases[&new])), (app, "app"));
    advance(&mut map, restoring, OPEN).unwrap();
    let replacing = &map.operations[&operation];
    assert_eq!((named(&map), &replacing.step), (new, &OperationStep::Replacing { former: app }));
    assert!(replacing.state == OperationState::Running && replacing.can_be_cancelled().is_err());
    assert!(map.tenants.dropped[&app].record.name == "app" && map.backups.restores.is_empty());

    let undo = || BackupCommand::Undo { database: new, coordinator: NodeId(1), by: "x".into(), now_ms: 9 };
    let before = map.clone();
    assert!(matches!(backup(&mut map, undo()), Err(CommandError::Busy(_))) && map == before);
    end(&mut map, app);
    let mut without_backups = map.clone();
    let archives = vec![map.backups.of(app).next().unwrap().id];
    backup(&mut without_backups, BackupCommand::Delete { archives, now_ms: 0 }).unwrap();
    backup(&mut without_backups, undo()).unwrap();
    backup(&mut map, undo()).unwrap();
    assert!(named(&map) == app && map.tenants.dropped.contains_key(&new));
    assert_eq!(map.operations[&operation].state, OperationState::Done);
    let archive = map.backups.of(app).next().unwrap();
    assert_eq!([0, 8, 9].map(|at_ms| archive.was_absent(at_ms)), [true, true, false]);
}

#[test]
fn a_dropped_database_waits_a_while_for_the_end_of_its_log() {
    let (mut map, app) = cluster();
    let (id, voters) = (map.backups.written(app).unwrap().id, map.databases[&app].current.voters.clone());
    let (server, name, by) = ("s".into(), "app".into(), String::new());
    map.apply(Command::Tenant(TenantCommand::Drop { server, name, now_ms: 0, by })).unwrap();
    let wait_ms = |map: &PartitionMap, now_ms| map.backups.get(id).unwrap().finish_wait_ms(now_ms);
    for address in ["/a", "/b"] {
        let mut back = map.clone();
        end(&mut back, app);
        set(&mut back, ArchiveOwner::Cluster, ArchiveSetting::Address, address);
        let undrop =
            TenantCommand::Undrop { database: app, name: "app".into(), coordinator: NodeId(1), now_ms: 0 };
        back.apply(Command::Tenant(undrop)).unwrap();
        assert_eq!((back.backups.written(app).is_some(), wait_ms(&back, 0)), (address == "/a", 0));
    }
    for voter in voters {
        assert_eq!([wait_ms(&map, 1_000), wait_ms(&map, 20_000)], [14_000, 0]);
        backup(&mut map, BackupCommand::Note(id, ArchiveNote::FinishedFor { voter, drop_ms: 0 })).unwrap();
    }
    assert_eq!(wait_ms(&map, 1_000), 0);
}

fn drop_app(map: &mut PartitionMap, now_ms: u64) {
    let (server, name, by) = ("s".into(), "app".into(), String::new());
    let (_, app) = begun(map.apply(Command::Tenant(TenantCommand::Drop { server, name, now_ms, by })));
    end(map, app);
}

/// Returns the archive.
fn take_base(map: &mut PartitionMap, app: DatabaseId) -> ArchiveId {
    let (id, base) = (map.backups.written(app).unwrap().id, Some(BaseNote { finished_ms: 0, end: Lsn(1) }));
    let contents = ArchiveNote::Contents(ArchiveContents { base, ..ArchiveContents::default() });
    backup(map, BackupCommand::Note(id, contents)).unwrap();
    id
}

#[test]
fn what_was_stored_for_one_drop_does_not_complete_the_next() {
    let (mut map, app) = cluster();
    let (id, voters) = (take_base(&mut map, app), map.databases[&app].current.voters.clone());
    drop_app(&mut map, 1);
    let undrop =
        TenantCommand::Undrop { database: app, name: "app".into(), coordinator: NodeId(1), now_ms: 2 };
    map.apply(Command::Tenant(undrop)).unwrap();
    map.databases.get_mut(&app).unwrap().phase = Phase::Stable;
    drop_app(&mut map, 3);
    let mut ends = Vec::new();
    for drop_ms in [1, 3] {
        for voter in voters.clone() {
            backup(&mut map, BackupCommand::Note(id, ArchiveNote::FinishedFor { voter, drop_ms })).unwrap();
            ends.push(map.unstored_end(app));
        }
    }
    assert_eq!(ends, [Some(UnstoredEnd::Whole), Some(UnstoredEnd::Whole), Some(UnstoredEnd::Part), None]);
}

#[test]
fn commits_that_no_backup_can_restore_are_known_after_a_drop() {
    let (mut map, app) = cluster();
    let after_drop = |mut map: PartitionMap| {
        drop_app(&mut map, 5);
        let (id, kept) = (map.backups.of(app).last().unwrap().id, map.tenants.dropped[&app].clone());
        for voter in kept.record.current.voters.clone() {
            backup(&mut map, BackupCommand::Note(id, ArchiveNote::FinishedFor { voter, drop_ms: 5 }))
                .unwrap();
        }
        map.unstored_end(app)
    };
    assert_eq!(after_drop(map.clone()), None, "it never had a backup");
    take_base(&mut map, app);
    assert_eq!(after_drop(map.clone()), None);

    let mut electing = map.clone();
    electing.databases.get_mut(&app).unwrap().phase = Phase::Electing { coordinator: NodeId(1) };
    assert_eq!(after_drop(electing), Some(UnstoredEnd::Whole));
    let mut two_voters_a_commit = map.clone();
    two_voters_a_commit.databases.get_mut(&app).unwrap().current.k = 2;
    assert_eq!(after_drop(two_voters_a_commit), Some(UnstoredEnd::Part));
    let mut recovered = map.clone();
    recovered.databases.get_mut(&app).unwrap().epoch.data_loss += 1;
    assert_eq!(after_drop(recovered), Some(UnstoredEnd::Whole), "its base backup is of another branch");
    let (mut in_gap, id) = (map.clone(), map.backups.written(app).unwrap().id);
    let contents = ArchiveContents { from_ms: Some(1), ..ArchiveContents::default() };
    backup(&mut in_gap, BackupCommand::Note(id, ArchiveNote::Contents(contents))).unwrap();
    assert_eq!(after_drop(in_gap), Some(UnstoredEnd::Whole), "no base backup follows its gap");

    set(&mut map, ArchiveOwner::Cluster, ArchiveSetting::Address, "/b");
    arrange(&mut map, app, "/b");
    assert_eq!(after_drop(map.clone()), Some(UnstoredEnd::Whole), "the new archive has no base backup");
    take_base(&mut map, app);
    assert_eq!(after_drop(map.clone()), None);
    set(&mut map, ArchiveOwner::Cluster, ArchiveSetting::Address, "none");
    arrange(&mut map, app, "/b");
    assert_eq!(after_drop(map), Some(UnstoredEnd::Part));
}

/// Records each `(end, is_archived)`, and puts the database to sleep at position 100.
fn fall_asleep(map: &mut PartitionMap, app: DatabaseId, records: &[(u64, bool)]) {
    for (end, is_archived) in records {
        map.apply(map.record_archive_before_sleep(app, Lsn(*end), *is_archived).unwrap()).unwrap();
    }
    let to = Some(map.databases[&app].current.primary);
    let offer = SleepOffer { end: Lsn(100), ..SleepOffer::default() };
    for change in
        [DatabaseChange::Switch { coordinator: NodeId(1), to }, DatabaseChange::Sleep { offer, now_ms: 1 }]
    {
        map.reconfigure(app, map.databases[&app].version, change).unwrap();
    }
}

#[test]
fn a_dropped_sleeper_counts_as_archived_only_with_evidence() {
    let after_drop = |records: &[(u64, bool)]| {
        let (mut map, app) = cluster();
        take_base(&mut map, app);
        fall_asleep(&mut map, app, records);
        drop_app(&mut map, 5);
        map.unstored_end(app)
    };
    assert_eq!(after_drop(&[(100, true)]), None);
    assert_eq!(after_drop(&[(100, false), (120, true)]), None, "the archive caught up after the offer");
    assert_eq!(after_drop(&[(50, true), (100, false)]), Some(UnstoredEnd::Whole));
    assert_eq!(after_drop(&[(50, true)]), Some(UnstoredEnd::Whole), "the record is of an earlier sleep");
    assert_eq!(after_drop(&[]), Some(UnstoredEnd::Whole));
}

#[test]
fn the_archive_of_an_unarchived_sleeper_stays_incomplete_after_a_purge() {
    for (records, is_archived) in [(&[(100, true)][..], true), (&[(100, false)], false), (&[], false)] {
        let (mut map, app) = cluster();
        let archive = take_base(&mut map, app);
        let complete_until = |map: &PartitionMap| map.complete_until_ms(map.backups.get(archive).unwrap());
        fall_asleep(&mut map, app, records);
        drop_app(&mut map, 5);
        assert_eq!(map.dropped_at_risk(NodeId(1), |_| true).is_some(), !is_archived);
        assert!(map.dropped_at_risk(NodeId(1), |node| node == NodeId(1)).is_none());
        assert_eq!(complete_until(&map), is_archived.then_some(5));
        if !is_archived {
            map.apply(map.mark_incomplete_archives().unwrap()).unwrap();
        }
        assert_eq!(map.mark_incomplete_archives(), None);
        map.apply(Command::Tenant(TenantCommand::Purge(vec![app]))).unwrap();
        assert_eq!(complete_until(&map), is_archived.then_some(5));
    }
}

#[test]
fn a_recovery_from_the_archive_gives_way_to_copies_that_return() {
    let (mut map, app) = cluster();
    assert!(restore(&mut map, "app", Some((app, true))).is_err());
    let set_phase = |map: &mut PartitionMap, phase| map.databases.get_mut(&app).unwrap().phase = phase;
    set_phase(&mut map, Phase::Electing { coordinator: NodeId(1) });
    let restoring = begun(restore(&mut map, "app", Some((app, true))));
    set_phase(&mut map, Phase::Stable);
    let before = map.clone();
    assert!(advance(&mut map, restoring, OPEN).is_err() && map == before);
}

#[test]
fn no_copy_of_a_lost_first_primary_is_kept() {
    let (mut map, _) = cluster();
    let restoring @ (_, id) = begun(restore(&mut map, "copy", None));
    let first = map.databases[&id].clone();
    let voter = *first.current.voters.first().unwrap();
    advance(&mut map, restoring, DatabaseChange::Relocate { replica: voter, node: NodeId(4) }).unwrap();
    let second = map.databases[&id].clone();
    assert_eq!(first.copies().filter(|replica| second.current.contains(*replica)).count(), 2);
    let again = DatabaseChange::Relocate { replica: second.current.primary, node: NodeId(2) };
    advance(&mut map, restoring, again.clone()).unwrap();
    let third = map.databases[&id].clone();
    assert!(second.copies().all(|replica| third.node_of(replica).is_none()));
    assert!(third.epoch.term() > second.epoch.term() && second.epoch > first.epoch);
    advance(&mut map, restoring, OPEN).unwrap();
    let change = DatabaseChange::Relocate { replica: third.current.primary, node: NodeId(1) };
    assert!(map.reconfigure(id, map.databases[&id].version, change).is_err());
}

#[test]
fn an_adopted_archive_belongs_to_no_namesake_and_is_never_written() {
    let (mut map, id) = cluster();
    let server = map.databases[&id].server;
    for (address, heir) in [("/b", None), ("/c", Some(server)), ("/c", None)] {
        let (server, name, place) = ("s".to_owned(), "app".to_owned(), place(address));
        backup(
            &mut map,
            BackupCommand::Adopt { server, heir, name, place, contents: None, ended: (0, false), now_ms: 0 },
        )
        .unwrap();
    }
    let adopted = map.backups.all().filter(|record| record.id.database != id);
    assert_eq!(Vec::from_iter(adopted.map(|record| record.server_id == server)), [false, true]);
    set(&mut map, ArchiveOwner::Cluster, ArchiveSetting::Address, "/c");
    arrange(&mut map, id, "/c");
    assert_eq!(map.backups.all().filter(|record| record.life == ArchiveLife::Written).count(), 1);

    backup(&mut map, BackupCommand::Rekey(vec![(WrappedKeys(vec![1]), WrappedKeys(vec![2]))])).unwrap();
    assert!(map.backups.all().all(|record| record.place.keys == Some(WrappedKeys(vec![2]))));
}
