//! Connects the crate for tenants' statements to this node, and purges dropped databases.

use super::{AdminService, bridges};
use crate::admin::language::cursor::DatabaseName;
use crate::admin::statement::StatementContext;
use crate::admin::statements::create_database::CreateDatabase;
use quorate_clock::unix_ms;
use quorate_fleet::{FleetSetting, FleetSettings, SpecialNeeds};
use quorate_model::disk::replica_disk;
use quorate_model::{Command, DatabaseId, Facts, NodeId, SqlError, TenantCommand};
use quorate_proxy::{Gates, SessionControl};
use quorate_reconfig_agent::agent::DiskMonitor;
use quorate_tenancy::{Placer, TenancyParts, purge};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const PURGE_PAUSE: Duration = Duration::from_secs(1);
/// Until the data is deleted and the disk measured again.
const AFTER_PURGE: Duration = Duration::from_secs(5);

pub(super) fn start(
    service: &Arc<AdminService>,
    gates: Arc<Gates>,
    sessions: SessionControl,
    disks: Arc<DiskMonitor>,
    stop: &CancellationToken,
) {
    let (map, peers, placer) = (service.map.clone(), service.peers.clone(), service.clone());
    quorate_tenancy::start(
        TenancyParts { map, peers, gates, sessions, placer: Arc::new(NodePlacer(placer)) },
        stop,
    );
    tokio::spawn(stop.clone().run_until_cancelled_owned(purge_dropped(service.clone(), disks)));
}

struct NodePlacer(Arc<AdminService>);

#[async_trait::async_trait]
impl Placer for NodePlacer {
    async fn place(
        &self,
        server: &str,
        name: &str,
        needs: Vec<String>,
        template: Option<DatabaseId>,
    ) -> Result<(Vec<NodeId>, Facts), SqlError> {
        let name = DatabaseName { server: server.to_owned(), database: name.to_owned() };
        let statement = CreateDatabase { name, objective: Facts::new(), key: None };
        let (session, map) = (StatementContext::of_daemon(self.0.clone(), "tenant"), self.0.map.last_known());
        match statement.place(&session, &map, &SpecialNeeds { needs, template, restored: None }).await {
            Ok((nodes, facts)) => Ok((nodes, facts.unwrap_or_default())),
            Err(error) => Err(error),
        }
    }
}

/// The leader goes by the time, and each node by its disk.
async fn purge_dropped(service: Arc<AdminService>, disks: Arc<DiskMonitor>) {
    let leader = bridges::leader(&service.map);
    loop {
        tokio::time::sleep(PURGE_PAUSE).await;
        let (map, reports) = (service.map.last_known(), disks.reports());
        let setting = |setting| u64::from(FleetSettings::of(&map)[setting]);
        let mut due = purge::expired(&map.tenants, setting(FleetSetting::KeepDropped) * 1_000, unix_ms());
        due.retain(|_| leader.borrow().is_me);
        let limit = setting(FleetSetting::DiskLimitPercent);
        let for_room = replica_disk(&reports)
            .and_then(|disk| purge::for_room(&map.tenants, service.node, disk, limit, unix_ms()));
        due.extend(for_room);
        // Its data may be all that has the end of its log.
        due.retain(|id| map.backups.of(*id).all(|archive| archive.finish_wait_ms(unix_ms()) == 0));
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
            tracing::warn!(database = map.full_name(&kept.record), why, "a dropped database is purged");
        }
        tokio::time::sleep(AFTER_PURGE).await;
    }
}
