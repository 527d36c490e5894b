//! Connects the crate for tenants' statements to this node, purges dropped databases, and ends freezes.

use super::{AdminService, bridges};
use crate::admin::fleet::observe;
use futures::FutureExt;
use quorate_clock::unix_ms;
use quorate_model::disk::replica_disk;
use quorate_model::imports::FROZEN_UNTIL;
use quorate_model::unstored_end::UnstoredEnd;
use quorate_model::{Command, DatabaseId, PartitionMap, SettingOwner, TenantCommand, settings};
use quorate_proxy::{Gates, SessionControl};
use quorate_reconfig_agent::agent::DiskMonitor;
use quorate_tenancy::{TenancyParts, purge};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const PURGE_PAUSE: Duration = Duration::from_secs(1);
/// Until the data is deleted and the disk measured again.
const AFTER_PURGE: Duration = Duration::from_secs(5);

/// Asks the nodes for their load.
pub(super) fn observer(service: &Arc<AdminService>) -> quorate_tenancy::Observe {
    let asking = service.clone();
    Box::new(move |map: Arc<PartitionMap>| {
        let service = asking.clone();
        async move { observe(service.as_ref(), &map).await }.boxed()
    })
}

pub(super) fn start(
    service: &Arc<AdminService>,
    gates: Arc<Gates>,
    disks: Arc<DiskMonitor>,
    stop: &CancellationToken,
    sessions: SessionControl,
) -> Arc<dyn quorate_proxy::ServerAgent> {
    let (map, peers) = (service.map.clone(), service.peers.clone());
    tokio::spawn(stop.clone().run_until_cancelled_owned(purge_dropped(service.clone(), disks)));
    tokio::spawn(stop.clone().run_until_cancelled_owned(end_freezes(service.clone())));
    quorate_tenancy::start(TenancyParts { map, peers, gates, sessions, observe: observer(service) }, stop)
}

/// An upgrade's command may have died. A command ends the freeze, and no clock, so that no cutover can follow it.
async fn end_freezes(service: Arc<AdminService>) {
    let mut leader = bridges::leader(&service.map);
    while leader.wait_for(|leader| leader.is_me).await.is_ok() {
        tokio::time::sleep(PURGE_PAUSE).await;
        let map = service.map.last_known();
        let is_over = |id: &DatabaseId| {
            map.database_value(*id, &FROZEN_UNTIL).is_some_and(|until_ms| until_ms < unix_ms())
        };
        let over = Vec::from_iter(map.databases.values().map(|database| database.id).filter(is_over));
        for database in over {
            let facts = [(FROZEN_UNTIL.0.to_owned(), String::new())].into();
            let _ = service.map.propose(Command::SetDatabaseFacts { database, facts }).await;
        }
    }
}

/// The leader goes by the time, and each node by its disk.
async fn purge_dropped(service: Arc<AdminService>, disks: Arc<DiskMonitor>) {
    let leader = bridges::leader(&service.map);
    loop {
        tokio::time::sleep(PURGE_PAUSE).await;
        let (map, reports) = (service.map.last_known(), disks.reports());
        let setting = |setting| u64::from(map.integer_setting(SettingOwner::Cluster, setting));
        let mut due = purge::expired(&map.tenants, setting(&settings::KEEP_DROPPED_S) * 1_000, unix_ms());
        due.retain(|_| leader.borrow().is_me);
        // While backups of it remain that lack its last commits, only a full disk or an operator purges a database.
        let has_unarchived_commits = |id| map.unstored_end(id) == Some(UnstoredEnd::Whole);
        due.retain(|id| !has_unarchived_commits(*id));
        let limit = setting(&settings::DISK_LIMIT_PERCENT);
        let for_room = replica_disk(&reports).and_then(|disk| {
            purge::for_disk_space(&map.tenants, service.node, disk, limit, unix_ms(), has_unarchived_commits)
        });
        due.extend(for_room);
        // Its data may be all that has the end of its log.
        due.retain(|id| map.backups.of(*id).all(|archive| archive.finish_wait_ms(unix_ms()) == 0));
        // The leader marks archives on every pass, because DROP SERVER and REMOVE NODE also purge.
        let must_mark = leader.borrow().is_me || !due.is_empty();
        if must_mark
            && let Some(marks) = map.mark_incomplete_archives()
            && service.map.propose(marks).await.is_err()
        {
            continue;
        }
        if due.is_empty()
            || service.map.propose(Command::Tenant(TenantCommand::Purge(due.clone()))).await.is_err()
        {
            continue;
        }
        for kept in due.iter().filter_map(|id| map.tenants.dropped.get(id)) {
            let why = if Some(kept.record.id) == for_room {
                "this node's disk is too full"
            } else {
                "its time is over"
            };
            let backups_may_lack_commits = map.unstored_end(kept.record.id).is_some();
            tracing::warn!(
                database = map.full_name(&kept.record),
                why,
                backups_may_lack_commits,
                "a dropped database is purged"
            );
        }
        tokio::time::sleep(AFTER_PURGE).await;
    }
}
