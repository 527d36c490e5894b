#![allow(clippy::unwrap_used)]

use super::*;
use crate::backups::{ArchiveNote, ArchivePlace, BackupCommand};
use crate::copy_ends::CopyEnd;
use crate::regions::news::RegionNews;
use crate::regions::{Region, RegionPeer};
use crate::settings::{SettingKind, SettingScope};
use crate::sleep::SleepOffer;
use crate::{
    ClusterId, Command, Lsn, NodeRecord, OperationState, Position, ServerTravelPath, SettingOwner,
    TenantCommand, Timeline,
};

const LEADER: NodeId = NodeId(1);
const COPY_END: Lsn = Lsn(100);

fn region(id: u128) -> PartitionMap {
    let mut map = PartitionMap { cluster: Some(ClusterId(id)), ..PartitionMap::default() };
    (1..=3).for_each(|id| drop(map.apply(Command::RegisterNode(NodeRecord::sample(NodeId(id))))));
    map.regions.all.insert(
        "other".into(),
        Extensible(Region { peer: Some(RegionPeer::default()), ..Region::default() }),
    );
    map
}

fn create(map: &mut PartitionMap, name: &str) -> Result<(), CommandError> {
    let create = Command::CreateDatabase {
        server: "s".into(),
        name: name.into(),
        placement: [1, 2, 3].map(NodeId).into(),
        now_ms: 0,
    };
    let CommandResult::Operation { id, database } = map.apply(create)? else { panic!("no operation") };
    change(map, database, DatabaseChange::Stabilize { lineage: None });
    map.end_operation(id, OperationState::Done, 0).map(drop)
}

fn change(map: &mut PartitionMap, id: DatabaseId, change: DatabaseChange) {
    let mut database = map.databases[&id].clone();
    database.change(change).unwrap();
    map.databases.insert(id, database);
}

fn server(map: &PartitionMap) -> ServerId {
    map.server_named("s").unwrap().id
}

fn app(map: &PartitionMap) -> &Database {
    map.database_named("s", "app").unwrap()
}

fn geo(map: &mut PartitionMap, command: GeoCommand) {
    map.apply(Command::Geo(command)).unwrap();
}

/// What `to` would record now. Its copies have all WAL if `holds`.
fn news(from: &PartitionMap, to: &PartitionMap, holds: bool) -> GeoCommand {
    let mut servers = from.news_for("other");
    servers.iter_mut().for_each(|server| server.digest = from.last_id);
    let ids =
        servers.iter().flat_map(|server| &server.manifest).flat_map(|manifest| manifest.databases.keys());
    let here = to.databases.values().filter(|_| holds);
    GeoCommand::Hear(Box::new(Extensible(HeardNews {
        region: "other".into(),
        revision: to.regions.all["other"].0.revision,
        ending: servers.iter().filter(|server| server.is_ending).map(|server| server.key.clone()).collect(),
        placements: ids.map(|id| (id.clone(), Ok([1, 2, 3].map(NodeId).into()))).collect(),
        holders: here
            .map(|database| (to.geo_id(database), Configuration::of(database.copies()).unwrap()))
            .collect(),
        copy_ends: to.databases.values().map(|copy| (to.geo_id(copy), COPY_END)).collect(),
        news: RegionNews { servers, ended: from.regions.all["other"].0.ended.clone() },
        coordinator: LEADER,
        now_ms: 0,
    })))
}

fn tell(from: &PartitionMap, to: &mut PartitionMap) {
    geo(to, news(from, to, true));
}

/// The first owns `s.app`.
fn pair() -> [PartitionMap; 2] {
    let (mut east, mut west) = (region(1), region(2));
    east.apply(Command::CreateServer { name: "s".into(), admin: "a".into(), verifier: "v".into() }).unwrap();
    create(&mut east, "app").unwrap();
    geo(&mut east, GeoCommand::Set { server: "s".into(), region: Some("other".into()), now_ms: 0 });
    tell(&east, &mut west);
    [east, west]
}

fn pair_of_release(version: &str) -> [PartitionMap; 2] {
    pair().map(|mut map| {
        for node in [1, 2, 3].map(NodeId) {
            let record = NodeRecord { version: version.into(), ..NodeRecord::sample(node) };
            map.apply(Command::RegisterNode(record)).unwrap();
        }
        map
    })
}

fn offer(map: &mut PartitionMap) {
    let (server, Database { id, current, epoch, .. }) = (server(map), app(map).clone());
    geo(map, GeoCommand::Drain { server, now_ms: 0 });
    assert!(
        map.apply(Command::Geo(GeoCommand::Offer { server, now_ms: 0 })).is_err(),
        "its database has not stopped"
    );
    change(map, id, DatabaseChange::Elect { coordinator: LEADER });
    let end = Position { epoch, lsn: Lsn(0x100), timeline: Timeline(1) };
    change(map, id, DatabaseChange::HandOver { coordinator: LEADER, current, end });
    geo(map, GeoCommand::Offer { server, now_ms: 0 });
}

fn force(map: &mut PartitionMap) {
    let copy = ForcedCopy { configuration: Configuration::of(app(map).copies()), whole_until_ms: Some(7) };
    let (server, copies) = (server(map), [(app(map).id, copy)].into());
    geo(map, GeoCommand::Force { server, copies, coordinator: LEADER, now_ms: 0 });
}

fn roles(maps: [&PartitionMap; 2]) -> [&'static str; 2] {
    maps.map(|map| map.geo(server(map)).unwrap().role_name())
}

#[test]
fn only_the_owner_changes_a_server() {
    let [mut east, mut west] = pair();
    assert!(app(&west).is_following() && west.geo_id(app(&west)) == east.geo_id(app(&east)));
    assert!(create(&mut west, "more").unwrap_err().to_string().contains("do this there"));
    create(&mut east, "more").unwrap();
    tell(&east, &mut west);
    assert_eq!(west.geo_databases(server(&west)).count(), 2);
    assert!(east.apply(Command::DropServer { name: "s".into() }).is_err());
}

#[test]
fn a_planned_switch_keeps_the_replicas_of_the_former_owner() {
    let [mut east, mut west] = pair();
    let replicas = app(&east).replicas.clone();
    offer(&mut east);
    assert!(create(&mut east, "more").is_err());
    tell(&east, &mut west);
    assert_eq!(roles([&east, &west]), ["switching", "owner"]);
    assert!(app(&west).epoch > app(&east).epoch);
    tell(&west, &mut east);
    assert_eq!((roles([&east, &west]), &app(&east).replicas), (["follower", "owner"], &replicas));
    assert!(app(&east).is_following() && east.tenants.dropped.is_empty());
}

#[test]
fn an_offer_that_was_declined_is_not_taken_later() {
    let [mut east, mut west] = pair();
    offer(&mut east);
    let (late, declined, offering) = (news(&east, &west, true), news(&east, &west, false), east.clone());
    geo(&mut west, declined);
    tell(&west, &mut east);
    assert!(west.apply(Command::Geo(late)).is_err());
    tell(&offering, &mut west);
    assert_eq!((roles([&east, &west]), app(&east).phase.name()), (["owner", "follower"], "electing"));
}

#[test]
fn after_a_forced_failover_the_former_owner_keeps_its_database() {
    for has_offered in [false, true] {
        let [mut east, mut west] = pair();
        let former = app(&east).id;
        if has_offered {
            offer(&mut east);
        }
        force(&mut west);
        geo(&mut east, GeoCommand::AfterOutage { now_ms: 0 });
        assert!(east.is_closed(app(&east)));
        tell(&west, &mut east);
        assert_eq!(east.is_elsewhere(Some("s"), "app"), Some(("other", true)));
        tell(&west, &mut east);
        let kept = &east.tenants.dropped[&former];
        assert!(kept.is_surplus() && WHOLE_UNTIL.of(Some(&kept.facts)) == Some(7));
        assert!(app(&east).is_following() && app(&east).id != former);
    }
}

#[test]
fn turning_it_off_ends_in_both_regions() {
    let [mut east, mut west] = pair();
    geo(&mut east, GeoCommand::Set { server: "s".into(), region: None, now_ms: 0 });
    tell(&west, &mut east);
    assert!(east.geo(server(&east)).is_some(), "the follower has not heard of it");
    tell(&east, &mut west);
    tell(&west, &mut east);
    assert!(west.servers.is_empty() && west.databases.is_empty() && east.regions.servers.is_empty());
}

#[test]
fn what_was_kept_outlasts_a_leaving_node_and_the_end_of_the_copies() {
    let [mut east, mut west] = pair();
    force(&mut west);
    tell(&west, &mut east);
    geo(&mut west, GeoCommand::Set { server: "s".into(), region: None, now_ms: 0 });
    tell(&west, &mut east);
    east.databases = Default::default();
    east.roster.leaving.insert(LEADER);
    assert!(east.apply(Command::EndRemoval(LEADER)).is_err());
    assert!(
        east.tenants.dropped.len() == 1 && east.is_remnant(server(&east)) && !west.is_remnant(server(&west))
    );
}

#[test]
fn a_forced_recovery_at_the_owner_leaves_the_copies_kept() {
    let [mut east, mut west] = pair();
    let (former, recovered) =
        (app(&west).id, Database { epoch: app(&east).epoch.next_data_loss(), ..app(&east).clone() });
    east.databases.insert(recovered.id, recovered);
    east.next_id();
    tell(&east, &mut west);
    assert!(west.tenants.dropped[&former].is_surplus() && app(&west).id != former);
}

#[test]
fn a_servers_settings_reach_the_other_region_as_the_table_says() {
    let [mut east, mut west] = pair();
    let own = |map: &PartitionMap, setting| {
        map.own_setting(SettingOwner::Server(&map.servers[&server(map)]), setting)
    };
    // In this order, `client_ca` comes before `client_auth`, which needs it.
    for setting in Vec::from_iter(SettingScope::Server.settings()).into_iter().rev() {
        let value = match setting.kind {
            SettingKind::RegionName => continue,
            SettingKind::Choice(all) => {
                all.iter().rfind(|value| **value != setting.default).unwrap().to_string()
            }
            SettingKind::Integer(least, _) => (least + 1).to_string(),
            SettingKind::Quantity(_, least, _) | SettingKind::Seconds(least, _) => (least + 1).to_string(),
            SettingKind::Networks => "10.0.0.0/8".to_owned(),
            SettingKind::TierName => "basic".to_owned(),
            _ => "text".to_owned(),
        };
        let owner = SettingOwner::Server(&east.servers[&server(&east)]);
        east.apply(east.change_settings(owner, &[(setting, Some(value.clone()))], 0).unwrap()).unwrap();
        tell(&east, &mut west);
        let expected = ServerTravelPath::Region.carries(setting.name).then_some(value);
        assert_eq!(own(&west, setting), expected, "{}", setting.name);
    }
}

#[test]
fn logins_wait_for_the_roles_after_a_change_of_region_once_all_nodes_agree() {
    for (is_forced, version) in [(false, "0.10.0"), (true, "0.10.0"), (false, "0.9.0"), (true, "0.9.0")] {
        let [mut east, mut west] = pair_of_release(version);
        if is_forced {
            force(&mut west);
        } else {
            offer(&mut east);
            tell(&east, &mut west);
        }
        assert_eq!(west.holds_logins(app(&west).id), version == "0.10.0");
    }
}

fn drop_app(map: &mut PartitionMap) {
    let drop = TenantCommand::Drop { server: "s".into(), name: "app".into(), now_ms: 0, by: String::new() };
    let Ok(CommandResult::Operation { id, .. }) = map.apply(Command::Tenant(drop)) else { panic!("no drop") };
    map.end_operation(id, OperationState::Done, 0).unwrap();
}

#[test]
fn both_regions_compare_the_ends_of_a_dropped_database_and_its_copy() {
    for (end, expected) in [(100, CopyEnd::Complete), (130, CopyEnd::Short { bytes: 30 })] {
        let [mut east, mut west] = pair_of_release("0.10.0");
        let (original, copy) = (app(&east).id, app(&west).id);
        drop_app(&mut east);
        tell(&east, &mut west);
        assert_eq!([east.copy_end(original), west.copy_end(copy)], [Some(CopyEnd::Unknown); 2]);

        let record_end = east.record_commits_end(original, Lsn(end)).unwrap();
        east.apply(record_end.clone()).unwrap();
        assert!(east.is_news("other", &west.news_for("other")[0]));
        tell(&east, &mut west);
        tell(&west, &mut east);
        assert_eq!([east.copy_end(original), west.copy_end(copy)], [Some(expected); 2]);
        assert!(!east.is_news("other", &west.news_for("other")[0]));

        let undrop =
            TenantCommand::Undrop { database: original, name: "app".into(), coordinator: LEADER, now_ms: 0 };
        east.apply(Command::Tenant(undrop)).unwrap();
        tell(&east, &mut west);
        assert_eq!([east.copy_end(original), west.copy_end(copy)], [None, Some(CopyEnd::Unknown)]);

        drop_app(&mut east);
        east.apply(record_end).unwrap();
        tell(&west, &mut east);
        assert_eq!(east.copy_end(original), Some(CopyEnd::Unknown), "that end is of the earlier drop");
    }
}

#[test]
fn a_sleeper_keeps_its_ends_when_it_is_dropped() {
    let [mut east, mut west] = pair_of_release("0.10.0");
    let Database { id, current, .. } = app(&east).clone();
    east.apply(east.record_copies_end(app(&east), Some(Lsn(90))).unwrap()).unwrap();
    assert_eq!(east.copy_end(id), None);
    change(&mut east, id, DatabaseChange::Switch { coordinator: LEADER, to: Some(current.primary) });
    let offer = SleepOffer { end: COPY_END, ..SleepOffer::default() };
    east.reconfigure(id, app(&east).version, DatabaseChange::Sleep { offer, now_ms: 0 }).unwrap();
    assert_eq!(east.copy_end(id), Some(CopyEnd::Short { bytes: 10 }));
    drop_app(&mut east);
    assert_eq!(east.copy_end(id), Some(CopyEnd::Short { bytes: 10 }));

    let copy = app(&west).id;
    tell(&east, &mut west);
    tell(&west, &mut east);
    assert_eq!([east.copy_end(id), west.copy_end(copy)], [Some(CopyEnd::Complete); 2]);
}

/// Returns the archive that `s.app` writes once its policy is applied.
fn arrange(map: &mut PartitionMap) -> Option<crate::backups::ArchiveRecord> {
    map.cluster_settings.insert("archive".into(), "/a".into());
    let (database, place) =
        (app(map).id, ArchivePlace { address: "/a".into(), folder: "f".into(), keys: None });
    let new = Some((place, uuid::Uuid::nil()));
    map.apply(Command::Backup(BackupCommand::Arrange { database, new, now_ms: 0 })).unwrap();
    map.backups.written(database).cloned()
}

#[test]
fn both_archives_outlast_a_switch_once_all_nodes_archive_copies() {
    for (version, archives_copies) in [("0.9.0", false), ("0.10.0", true)] {
        let [mut east, mut west] = pair_of_release(version);
        let before = [arrange(&mut east), arrange(&mut west)];
        assert_eq!(before[1].is_some(), archives_copies);
        offer(&mut east);
        tell(&east, &mut west);
        tell(&west, &mut east);
        let after = [arrange(&mut east), arrange(&mut west)];
        assert_eq!((after[0].is_some(), after == before), (archives_copies, archives_copies));
    }
}

#[test]
fn after_a_forced_failover_an_archive_goes_on_only_if_it_ends_before_the_fork() {
    for is_prefix in [true, false] {
        let [_, mut west] = pair_of_release("0.10.0");
        let id = arrange(&mut west).unwrap().id;
        force(&mut west);
        assert!(arrange(&mut west).is_some_and(|record| record.id == id && !record.takes_wal()));
        west.apply(Command::Backup(BackupCommand::Note(id, ArchiveNote::ForkChecked { is_prefix }))).unwrap();
        let written = arrange(&mut west).unwrap();
        assert_eq!((written.id == id, written.takes_wal()), (is_prefix, true));
    }
}

#[test]
fn the_archive_of_deleted_copies_ends() {
    let [mut east, mut west] = pair_of_release("0.10.0");
    let id = arrange(&mut west).unwrap().id;
    geo(&mut east, GeoCommand::Set { server: "s".into(), region: None, now_ms: 0 });
    tell(&east, &mut west);
    assert!(matches!(west.backups.get(id).unwrap().life, ArchiveLife::Ended { .. }));
}
