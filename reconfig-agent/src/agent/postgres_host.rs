//! The host of a real node: PostgreSQL, Unix sockets and files.

mod adapters;

use super::disk::DiskMonitor;
use super::host::{HostError, PrimaryTunnels, PromiseStore, ReplicaHost, ReplicaParts};
use super::promise::PromiseFile;
use super::replica_dirs::{self, replica_of};
use crate::instance::{
    ImageStore, Instance, InstanceLimits, OsUser, Paths, Postgres, TenantUsers, data_major,
};
use crate::tunnel::{Downstream, Upstreams};
use quorate_model::postgres::untested;
use quorate_model::{ClusterId, DatabaseId, DiskReport, Epoch, PartitionMap, ReplicaId};
use quorate_transport::{Peers, StreamKind};
use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

pub struct HostConfig {
    pub replicas_dir: PathBuf,
    pub wal_dir: Option<PathBuf>,
    /// The parent of the socket directories. Must be short: socket paths are limited to 107 bytes.
    pub run_dir: PathBuf,
    pub postgres: Arc<Postgres>,
    pub users: TenantUsers,
    pub limits: InstanceLimits,
    pub disks: Arc<DiskMonitor>,
    pub map: watch::Receiver<Arc<PartitionMap>>,
}

pub struct PostgresHost {
    config: HostConfig,
    peers: Arc<Peers>,
    upstreams: Arc<Upstreams>,
    processors: usize,
    images: Arc<ImageStore>,
}

impl PostgresHost {
    /// Registers the tunnel handler at the peer port, with no replica admitted yet. Needs a Tokio runtime.
    pub fn new(config: HostConfig, peers: Arc<Peers>) -> Arc<PostgresHost> {
        let map = config.map.clone();
        let upstreams = Upstreams::with_residence(move |database, replica| {
            map.borrow().databases.get(&database)?.node_of(replica)
        });
        peers.register_stream(StreamKind::Tunnel, upstreams.clone());
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let images =
            ImageStore::new(config.replicas_dir.clone(), config.postgres.clone(), config.users.clone());
        Arc::new(PostgresHost { config, peers, upstreams, processors, images })
    }

    /// The data of a database that the map no longer has keeps its user.
    fn user_for(&self, database: DatabaseId, paths: &Paths) -> Option<OsUser> {
        let (config, map) = (&self.config, self.config.map.borrow().clone());
        let Some(database) = map.databases.get(&database) else {
            return Some(config.users.with_uid(paths.owner()));
        };
        let here = || map.databases.on_node(self.peers.me());
        let owners = || {
            let all = here().chain(map.tenants.dropped.values().map(|kept| &kept.record));
            let servers = BTreeMap::from_iter(all.flat_map(|d| d.replicas.keys().map(|id| (*id, d.server))));
            let owner = |entry: std::fs::DirEntry| {
                let replica = replica_of(entry.file_name().to_str()?)?;
                Some((entry.path().join("data").metadata().ok()?.uid(), servers.get(&replica).copied()))
            };
            std::fs::read_dir(&config.replicas_dir)
                .into_iter()
                .flatten()
                .flatten()
                .filter_map(owner)
                .collect()
        };
        config.users.of(database.server, owners, || here().map(|d| d.server).collect())
    }
}

impl ReplicaHost for PostgresHost {
    fn assemble(&self, database: DatabaseId, id: ReplicaId) -> Result<ReplicaParts, HostError> {
        let config = &self.config;
        let mut paths = Paths::new(&config.replicas_dir, &config.run_dir, id)?;
        let map = config.map.borrow().clone();
        // Ids repeat in another cluster, which may have used the directory before.
        let name = format!("{id}-{}", map.cluster.map(|cluster| cluster.to_string()).unwrap_or_default());
        paths.wal_home = config.wal_dir.as_ref().map(|directory| directory.join(name));
        if map.databases.get(&database).is_some_and(|d| map.is_server_database(d)) {
            paths = paths.of_server_database();
        }
        let user = &self.user_for(database, &paths).ok_or("its server's system user is being made")?;
        paths.take_over(user)?;
        paths.prepare(user)?;
        let (promise, promised) = PromiseFile::load(&paths.promise)?;
        let downstream = Downstream::start(database, id, &paths.tunnel, user.switch(), self.peers.clone())?;
        let instance =
            Instance::new(config.postgres.clone(), user.clone(), database, id, paths, config.limits.clone());
        if let Some(major) = map.database_major(database) {
            instance.expect_major(major);
        }
        if let Some(warning) = data_major(&instance.paths().data).and_then(untested) {
            tracing::warn!(%database, replica = %id, "{warning}");
        }
        instance.set_tunnel(&downstream);
        instance.set_images(self.images.clone());
        if let Some(record) = map.databases.get(&database) {
            instance.request_parameters(map.parameters(record));
        }
        Ok(ReplicaParts {
            instance: Arc::new(instance),
            downstream: Arc::new(downstream),
            promise: Box::new(promise),
            promised,
        })
    }

    fn claim(&self, cluster: Option<ClusterId>) -> Result<bool, HostError> {
        replica_dirs::claim(&self.config.replicas_dir, cluster)
    }

    fn replicas_on_disk(&self) -> Vec<ReplicaId> {
        // An unreadable directory is retried at the next change of the map.
        let Ok(entries) = std::fs::read_dir(&self.config.replicas_dir) else { return Vec::new() };
        entries.flatten().filter_map(|entry| entry.file_name().to_str().and_then(replica_of)).collect()
    }

    fn fault_on_disk(&self, id: ReplicaId) -> Option<&'static str> {
        Paths::new(&self.config.replicas_dir, &self.config.run_dir, id).ok()?.fault_at_rest()
    }

    fn upstreams(&self) -> Arc<dyn PrimaryTunnels> {
        self.upstreams.clone()
    }

    fn images(&self) -> Option<Arc<ImageStore>> {
        Some(self.images.clone())
    }

    fn processors(&self) -> usize {
        self.processors
    }

    fn disks(&self) -> Vec<DiskReport> {
        self.config.disks.reports()
    }

    fn flush_wait(&self) -> Duration {
        self.config.disks.flush_wait()
    }

    fn probe_disks(&self) {
        self.config.disks.probe_soon();
    }

    fn patience(&self) -> Duration {
        self.config.limits.patience
    }

    fn lasting_map_fault(&self) -> Option<String> {
        self.config.disks.lasting_map_fault()
    }

    fn map_fault(&self) -> Option<String> {
        self.config.disks.map_fault()
    }
}

#[async_trait::async_trait]
impl PromiseStore for PromiseFile {
    async fn write(&self, epoch: Epoch) -> io::Result<()> {
        let (file, turn) = (self.clone(), self.turn().await);
        let write = move || {
            let _turn = turn;
            file.write(epoch)
        };
        quorate_tasks::spawn_blocking(write).await?
    }
}
