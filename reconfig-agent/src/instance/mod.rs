//! One PostgreSQL instance: the data directory and postmaster of a replica.
//!
//! This module guarantees:
//!
//! * an instance starts as a standby, except right after initdb and in [`Instance::wake_primary`].
//!   Only [`Instance::promote`] makes a primary,
//!   which [`Instance::restart_primary`] may restart before it serves clients;
//! * `synchronous_standby_names` is never empty (safety:explicit-sync-names), and only the daemon writes the
//!   configuration;
//! * [`Instance::position`] is the exact end of valid WAL, where a promotion would continue
//!   (safety:epoch-before-lsn);
//! * [`Instance::write_epoch`] and [`Instance::barrier`] succeed only with a confirmed quorum;
//! * an instance never starts after a failed flush or an interrupted rewind ([`Instance::unusable_reason`]);
//! * the postmaster does not outlive the daemon, and orphan processes are cleared before a start.
//!
//! The agent decides the role. This module reaches peers only through the tunnel's socket, and sees a
//! tenant's verifier but never the password.

mod anchor_files;
mod archiving;
mod backlog;
mod base_backup;
mod bootstrap;
mod callers;
mod capacity;
mod collations;
mod commit;
mod control;
mod disk_space;
mod error;
pub(crate) mod file_errors;
pub mod files;
mod first_data;
mod following;
mod identify;
mod idleness;
mod image;
mod impairment;
mod lifecycle;
mod limits;
mod locate;
mod log_filter;
mod logical_slots;
mod make_users;
mod observe;
mod offers;
mod orphan;
mod parameter_check;
mod paths;
mod patience;
mod polling;
mod position;
mod process;
mod programs;
mod promote;
mod proof;
mod readers;
mod restore;
mod restored_standby;
mod rewind;
mod rewind_source;
mod rewind_undo;
mod rewind_wal;
mod scrub;
mod segment_size;
mod server_log;
mod session;
mod session_pool;
mod settings;
mod sleep;
mod slot_xmin;
mod slots;
mod spawn;
mod stall;
pub mod statistics;
mod sync_names;
mod takeover;
mod tenant_users;
#[cfg(test)]
mod tests;
mod tool;
mod torn_record;
mod tuning;
mod unfilled_segment;
mod unlogged;
mod unusable;
mod user;
mod vacuum;
mod version;
mod waits;
mod wal_directory;
mod wal_receiver;
mod wal_scan;
mod without_sql;
mod work_watch;
mod write_watch;

pub use anchor_files::{AnchorFile, AnchorListing};
pub use archiving::LogIdentity;
pub use base_backup::SeedOptions;
pub use bootstrap::Bootstrap;
pub use disk_space::DiskSpace;
pub use error::InstanceError;
pub use following::RegionSeeder;
pub use image::{ImageOrigin, ImageStore};
pub use lifecycle::DROPPED_SUFFIX;
pub use limits::InstanceLimits;
pub use locate::{LocateError, Postgres, package_directories};
pub use logical_slots::SlotSession;
pub use observe::{InstanceProgress, PrimaryFigures, StandbyRow};
pub use parameter_check::ParameterFault;
pub use paths::{COMPLETE_MARK, PathError, Paths, RESTORED_MARK, SOCKET_NAME, SOCKET_PATH_LIMIT_BYTES};
pub use process::PostmasterState;
pub use programs::data_major;
pub use promote::Promotion;
pub use proof::{PROOF_DIRECTORY, ProvedCopy};
pub use quorate_pg_files::{no_links, wal};
pub use restore::{ArchivedCopy, RestoreSource};
pub use settings::{DiskUse, SUPERUSER};
pub use slots::PrimaryCheck;
pub use tenant_users::TenantUsers;
pub use user::{OsUser, UserError};
pub use version::Version;
pub use waits::InstanceWaits;

use crate::tunnel::{StandbyStatus, WalSource};
use parking_lot::Mutex;
use quorate_model::configuration::SENTINEL_SYNC_NAMES;
use quorate_model::{CopyProgress, DatabaseId, ReplicaId};
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;

/// How an instance is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopMode {
    /// Sessions are ended and a checkpoint is written: nothing is replayed at the next start.
    Fast,
    /// At once, as in a crash.
    Immediate,
}

/// A shared handle to one instance. Dropping it does not stop the postmaster; [`Instance::stop`] or the
/// runtime's shutdown does.
#[derive(Clone)]
pub struct Instance {
    inner: Arc<Inner>,
}

struct Inner {
    pg: programs::InstancePrograms,
    user: OsUser,
    database: DatabaseId,
    replica: ReplicaId,
    paths: Paths,
    limits: InstanceLimits,
    tuning: Mutex<tuning::Tuning>,
    log_rules: Arc<server_log::LogRules>,
    suspect_files: Arc<Mutex<file_errors::SuspectFiles>>,
    start_values: Mutex<capacity::StartValues>,
    /// See [`impairment`].
    replay_fault: Mutex<Option<&'static str>>,
    /// Held while the data directory is created, started or deleted.
    lifecycle: Arc<tokio::sync::Mutex<()>>,
    /// See [`Instance::hold_data`].
    readers: Arc<tokio::sync::RwLock<()>>,
    process: watch::Sender<PostmasterState>,
    postmaster: Mutex<Option<Arc<process::PostmasterProcess>>>,
    /// See [`unusable`].
    storage_failure: Mutex<Option<String>>,
    /// The error with which the instance keeps refusing the probe's new sessions.
    refusal: Mutex<Option<String>>,
    /// Since when logins fail. It outlives the postmaster, so that the interruption can be dated.
    refused_since: Mutex<Option<std::time::Instant>>,
    /// The tenant's database refused the probe, or kept it waiting. This outlives the postmaster, since no client would tell a standby.
    has_tenant_file_error: Mutex<bool>,
    /// Why the latest start did not get as far as PostgreSQL.
    launch_error: Mutex<Option<String>>,
    tunnel: OnceLock<Arc<StandbyStatus>>,
    wal_source: OnceLock<WalSource>,
    backlog: backlog::Backlog,
    idleness: idleness::Idleness,
    images: OnceLock<Arc<ImageStore>>,
    image_origin: Mutex<Option<ImageOrigin>>,
    sessions: session_pool::SqlSessionPool,
    /// See [`callers`].
    roles: Mutex<BTreeSet<String>>,
    listing_roles: tokio::sync::Mutex<()>,
    /// `synchronous_standby_names` in the generated configuration.
    sync_names: Mutex<String>,
    /// The value confirmed for new sessions, with the postmaster's pid.
    sync_names_in_force: Mutex<Option<(u32, String)>>,
    /// Serializes changes of `sync_names` and its file.
    reconfiguring: tokio::sync::Mutex<()>,
    /// The transaction id horizon of the last promotion: see [`promote`].
    horizon: Mutex<Option<i64>>,
    /// Held from writing the epoch row until it is visible.
    epoch_writer: tokio::sync::Mutex<()>,
    without_sql: without_sql::WithoutSql,
    seed: watch::Sender<CopyProgress>,
    size: observe::SizeCache,
    timeline: observe::TimelineCache,
}

impl Instance {
    pub fn new(
        pg: Arc<Postgres>,
        user: OsUser,
        database: DatabaseId,
        replica: ReplicaId,
        paths: Paths,
        limits: InstanceLimits,
    ) -> Instance {
        let inner = Inner {
            pg: programs::InstancePrograms::new(pg, &paths.data),
            user,
            database,
            replica,
            sessions: session_pool::SqlSessionPool::new(paths.sockets.clone()),
            tuning: Mutex::new(tuning::Tuning::load(&paths)),
            log_rules: Arc::default(),
            suspect_files: Arc::default(),
            paths,
            limits,
            start_values: Mutex::default(),
            replay_fault: Mutex::default(),
            lifecycle: Arc::default(),
            readers: Arc::default(),
            process: watch::Sender::new(PostmasterState::Down),
            postmaster: Mutex::new(None),
            storage_failure: Mutex::new(None),
            refusal: Mutex::new(None),
            refused_since: Mutex::new(None),
            has_tenant_file_error: Mutex::new(false),
            launch_error: Mutex::new(None),
            tunnel: OnceLock::new(),
            wal_source: OnceLock::new(),
            backlog: backlog::Backlog::default(),
            idleness: idleness::Idleness::new(),
            images: OnceLock::new(),
            image_origin: Mutex::default(),
            roles: Mutex::default(),
            listing_roles: tokio::sync::Mutex::new(()),
            sync_names: Mutex::new(SENTINEL_SYNC_NAMES.to_owned()),
            sync_names_in_force: Mutex::new(None),
            reconfiguring: tokio::sync::Mutex::new(()),
            horizon: Mutex::new(None),
            epoch_writer: tokio::sync::Mutex::new(()),
            without_sql: without_sql::WithoutSql::default(),
            seed: watch::Sender::new(CopyProgress::default()),
            size: observe::SizeCache::default(),
            timeline: observe::TimelineCache::default(),
        };
        Instance { inner: Arc::new(inner) }
    }

    pub fn database(&self) -> DatabaseId {
        self.inner.database
    }

    pub fn replica(&self) -> ReplicaId {
        self.inner.replica
    }

    pub fn paths(&self) -> &Paths {
        &self.inner.paths
    }

    /// Whether the data directory was finished by bootstrap or seed.
    pub fn is_complete(&self) -> bool {
        self.inner.paths.complete.exists()
            && self.inner.paths.data.join("PG_VERSION").symlink_metadata().is_ok()
    }

    /// The state of the postmaster, now and as it changes.
    pub fn process(&self) -> watch::Receiver<PostmasterState> {
        self.inner.process.subscribe()
    }

    /// How far a base backup or a rewind has come.
    pub fn seed_progress(&self) -> watch::Receiver<CopyProgress> {
        self.inner.seed.subscribe()
    }
}

#[deprecated(note = "use `quorate_model::CopyProgress`")]
pub type SeedProgress = quorate_model::CopyProgress;
