//! `SHOW ARCHIVE`, and the checks and notices of a change of its settings.

use crate::language::setting::{SettingChanges, shown};
use crate::result::{Column, ResultRow, text};
use crate::statement::StatementContext;
use crate::statements::StatementSpec;
use quorate_archive::store::address::{StoreAddress, StoreKind};
use quorate_backup::Backups;
use quorate_model::backups::is_same_store;
use quorate_model::backups::settings::{ArchivePolicy, NONE};
use quorate_model::settings::{ARCHIVE, ARCHIVE_KEEP, SettingGroup};
use quorate_model::{PartitionMap, SettingOwner, SqlError};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

pub const SHOW: StatementSpec = show!(
    "ARCHIVE",
    VIEWER,
    COLUMNS,
    show_archive,
    "lists the settings of backups: the cluster's, and those that a server or a database has for itself"
);

const COLUMNS: &[Column] = &[
    text("server", "NULL for the cluster."),
    text("database", "NULL for the cluster or a server."),
    text("setting", "Its name. The manual's page on backups explains each."),
    text("value", "Its value. The cluster's rows include the defaults."),
];

/// Of nodes in one message.
const MAX_NAMED: usize = 3;

/// Checks a store before its address is set.
pub async fn check_changes(
    session: &StatementContext,
    map: &PartitionMap,
    changes: &SettingChanges,
) -> Result<(), SqlError> {
    match &changes[..] {
        [(setting, Some(address))] if **setting == ARCHIVE && address != NONE => {
            check_store(session, map, &session.backups()?, address).await
        }
        _ => Ok(()),
    }
}

fn policy<'m>(map: &'m PartitionMap, owner: SettingOwner<'m>) -> ArchivePolicy<'m> {
    match owner {
        SettingOwner::Database(database) => map.archive_policy(database),
        SettingOwner::Server(server) => map.policy_over(None, Some(server.id)),
        _ => map.policy_over(None, None),
    }
}

/// Every node that runs must reach the same store, or an archive would lie in parts on several disks.
async fn check_store(
    session: &StatementContext,
    map: &PartitionMap,
    backups: &Backups,
    address: &str,
) -> Result<(), SqlError> {
    let is_directory =
        address.parse::<StoreAddress>().is_ok_and(|address| matches!(address.kind, StoreKind::Directory(_)));
    let hint = match is_directory {
        true => "The directory must exist, and be the same shared one on every node.",
        false => "Check the address, that the bucket exists, and the credentials on every node.",
    };
    let refusal =
        |what: String| SqlError::io(format!("the archive's storage cannot be used {what}")).hint(hint);
    let (me, usable) = (session.context.node(), session.context.usable_nodes());
    let others = usable.iter().copied().filter(|node| *node != me).collect();
    let probed = backups.probe(address, others).await;
    let (failures, may_delete) = probed.map_err(|why| refusal(format!("on {}: {why}", map.name_of(me))))?;
    if !failures.is_empty() {
        let named =
            failures.iter().take(MAX_NAMED).map(|(node, why)| format!("on {}: {why}", map.name_of(*node)));
        return Err(refusal(Vec::from_iter(named).join("; ")));
    }
    // Only now, or a refused attempt would mark an empty mount point.
    backups.mark(address).await.map_err(|why| refusal(format!("on {}: {why}", map.name_of(me))))?;
    let down =
        Vec::from_iter(map.nodes.keys().filter(|node| !usable.contains(node)).map(|node| map.name_of(*node)));
    if !down.is_empty() {
        session.warn(format!("nodes that are down were not checked: {}", down.join(", "))).await;
    }
    if !may_delete {
        session.warn("these credentials cannot delete, so the archive will only grow".to_owned()).await;
    }
    Ok(())
}

pub async fn tell_consequences(
    session: &StatementContext,
    owner: SettingOwner<'_>,
    before: &PartitionMap,
    after: &PartitionMap,
) {
    let is_single = match owner {
        SettingOwner::Database(database) => database.current.is_single(),
        _ => after.makes_single_copies(),
    };
    if is_single {
        session.warn("databases with one replica have no backups, whatever their settings".to_owned()).await;
    }
    let [before, after] = [before, after].map(|map| policy(map, owner));
    if after.keep_ms < before.keep_ms {
        let keep = shown(&ARCHIVE_KEEP, &(after.keep_ms / 1_000).to_string());
        session
            .warn(format!(
                "backups older than {keep} will be deleted; to keep them, set the former value again soon"
            ))
            .await;
    }
    let is_moved = !is_same_store(before.address.unwrap_or_default(), after.address.unwrap_or_default())
        || before.recovery_keys.is_some() != after.recovery_keys.is_some();
    if is_moved && before.address.is_some() {
        session
            .notice("the archives so far end here, and can be restored until they expire".to_owned())
            .await;
    }
    let Some(address) = after.address.filter(|_| is_moved) else { return };
    if !is_single {
        let first = "each database begins with a base backup; SHOW BACKUPS tells when it can be restored";
        session.notice(first.to_owned()).await;
    }
    if after.recovery_keys.is_some() {
        return;
    }
    session.notice("the archives are not encrypted; archive_recovery_key changes that".to_owned()).await;
    if let Ok(StoreAddress { kind: StoreKind::Directory(path), .. }) = address.parse()
        && let Ok(Ok(found)) = tokio::time::timeout(Duration::from_secs(1), tokio::fs::metadata(&path)).await
        && found.mode() & 0o001 != 0
    {
        session
            .warn(format!("every user of the machine can read them; hint: chmod 700 {}", path.display()))
            .await;
    }
}

async fn show_archive(session: &StatementContext) -> Result<Vec<ResultRow>, SqlError> {
    let (map, mut rows) = (session.fresh_map().await, Vec::new());
    let servers = map.servers.values().map(|server| (SettingOwner::Server(server), Some(server), None));
    let databases = map
        .databases
        .values()
        .map(|d| (SettingOwner::Database(d), map.servers.get(&d.server), Some(&d.name)));
    for (owner, server, database) in
        [(SettingOwner::Cluster, None, None)].into_iter().chain(servers).chain(databases)
    {
        for setting in SettingGroup::Backups.settings() {
            let default = server.is_none().then(|| setting.default.to_owned());
            let Some(value) = map.own_setting(owner, setting).or(default) else { continue };
            let (server, database) =
                (server.map(|server| server.name.as_str()), database.map(String::as_str));
            rows.push(vec![
                server.into(),
                database.into(),
                setting.name.into(),
                shown(setting, &value).into(),
            ]);
        }
    }
    Ok(rows)
}
