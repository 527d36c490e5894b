//! A primary with a ledger, a standby that is archived, and what a daemon would do around the two.

use crate::instance::{Instance, until};
use chrono::TimeDelta;
use quorate_archive::archive::Archive;
use quorate_archive::base::{self, BaseProgress, BaseSource, TakenBase};
use quorate_archive::branch::{Branch, BranchFacts};
use quorate_archive::error::ArchiveResult;
use quorate_archive::keys::Keyring;
use quorate_archive::log::archiver::{ArchivedLog, Archiver, FlushedLog};
use quorate_archive::names::{BaseId, Moment, ObjectName, moment};
use quorate_archive::planner::{PlanRefusal, RestorePlan, RestoreTarget, plan};
use quorate_archive::restore::Restore;
use quorate_archive::store::ArchiveStore;
use quorate_model::{Lsn, Timeline};
use quorate_pg_files::wal::Segments;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use tokio::net::UnixListener;
use tokio::sync::watch;

pub const FOLDER: &str = "shop/app-7";
pub const BRANCH: &str = "b0-1";
const LEDGER: &str = "SELECT count(*) || ' ' || coalesce(sum(id), 0) FROM ledger";

pub fn store_at(address: &str) -> Arc<ArchiveStore> {
    Arc::new(ArchiveStore::new(address.parse().unwrap(), BTreeMap::new()))
}

pub fn now() -> Moment {
    moment(chrono::Utc::now().timestamp_micros())
}

pub struct Scene {
    pub primary: Instance,
    pub standby: Instance,
    pub branch: Branch,
    pub archiver: Archiver,
    /// Of base backups.
    pub patience: std::time::Duration,
    pub leftovers: base::LeftoverPacks,
}

impl Scene {
    /// With a recovery key, the branch is encrypted.
    pub async fn begin(bin: &Path, address: &str, recovery: Option<&Keyring>) -> Scene {
        let primary = Instance::primary(bin).await;
        primary.value("CREATE TABLE ledger (id serial, said text)").await;
        let standby = Instance::standby_of(&primary).await;
        let facts = BranchFacts {
            major: primary
                .value("SELECT current_setting('server_version_num')::int / 10000")
                .await
                .parse()
                .unwrap(),
            system: primary.value("SELECT system_identifier FROM pg_control_system()").await.parse().unwrap(),
            segments: Segments::of(1 << 20).unwrap(),
        };
        let (archive, keys) =
            (Archive::new(store_at(address), FOLDER.to_owned()), recovery.map(|_| Keyring::generate()));
        if let Some((keys, recovery)) = keys.as_ref().zip(recovery) {
            archive.save_keys(keys, &[recovery.recipient()]).await.unwrap();
        }
        let branch = archive.begin(BRANCH, facts, keys).await.unwrap();
        Scene {
            archiver: archiver_at(&standby, &branch).await,
            primary,
            standby,
            branch,
            patience: Default::default(),
            leftovers: Default::default(),
        }
    }

    /// Returns a time between this commit and the next.
    pub async fn commit(&self) -> Moment {
        self.primary.value("INSERT INTO ledger (said) VALUES ('a secret row')").await;
        now()
    }

    /// One record that reaches over this many segments.
    pub async fn write_segments(&self, count: usize) {
        self.primary
            .value(&format!("SELECT pg_logical_emit_message(true, 'x', repeat('x', {count} << 20))"))
            .await;
    }

    /// Waits until the standby has all that the primary has flushed.
    pub async fn flushed(&self) -> FlushedLog {
        let complete_at = Some(now());
        self.standby
            .replay_to(self.primary.value("SELECT pg_current_wal_flush_lsn()").await.parse().unwrap())
            .await;
        FlushedLog {
            complete_at,
            ..until("the standby streams", async || received(&self.standby).await).await
        }
    }

    /// Archives all that has been committed.
    pub async fn archive(&mut self) -> ArchiveResult<ArchivedLog> {
        let (flushed, mut gap) = (self.flushed().await, None);
        loop {
            let round = self.archiver.advance(flushed).await?;
            gap = gap.or(round.gap.clone());
            if round.is_caught_up {
                return Ok(ArchivedLog { gap, ..round });
            }
        }
    }

    pub async fn try_base(&self, shares_blocks: bool) -> ArchiveResult<(TakenBase, BaseProgress)> {
        let (session, settled) = (self.standby.session().await, watch::channel(Lsn(u64::MAX)).1);
        let source = BaseSource {
            session,
            data: self.standby.data(),
            shares_blocks,
            settled,
            patience: self.patience,
            leftovers: self.leftovers.clone(),
        };
        let (branch, progress) = (self.branch.clone(), watch::Sender::default());
        // As a task, which is how a daemon runs it.
        let taking = tokio::spawn(async move {
            base::take(&branch, source, &progress).await.map(|taken| (taken, *progress.borrow()))
        });
        taking.await.unwrap()
    }

    /// The standby can only begin at a checkpoint of its primary.
    pub async fn checkpoint(&self) {
        self.primary.value("CHECKPOINT").await;
        self.flushed().await;
        self.standby.value("CHECKPOINT").await;
    }

    pub async fn base(&mut self) -> BaseId {
        self.checkpoint().await;
        let (taken, _) = self.try_base(true).await.unwrap();
        self.archive().await.unwrap();
        taken.id
    }

    pub async fn plan(&self, target: &RestoreTarget) -> Result<RestorePlan, PlanRefusal> {
        plan(&self.branch.catalogue().await.unwrap(), target)
    }

    pub async fn names(&self) -> Vec<ObjectName> {
        self.branch.catalogue().await.unwrap().objects.iter().map(|object| object.name).collect()
    }

    /// What the ledger held then, by the primary's own times of commits.
    pub async fn ledger_at(&self, time: Moment) -> String {
        self.primary
            .value(&format!("{LEDGER} WHERE pg_xact_commit_timestamp(xmin) <= '{}'", time.to_rfc3339()))
            .await
    }

    pub async fn restore(&self, target: &RestoreTarget) -> ArchiveResult<(Instance, BaseId)> {
        restore(&self.primary.bin, &self.branch, target).await
    }

    /// Restores to `target`, and compares with the ledger at `time`. Returns the base that was used.
    pub async fn check(&self, target: RestoreTarget, time: Moment) -> BaseId {
        let (copy, base) = self.restore(&target).await.unwrap();
        assert_eq!(ledger(&copy).await, self.ledger_at(time).await, "{target:?}");
        base
    }

    pub async fn check_time(&self, time: Moment) -> BaseId {
        self.check(RestoreTarget::Time(time), time).await
    }
}

pub async fn ledger(instance: &Instance) -> String {
    instance.value(LEDGER).await
}

pub async fn archiver_at(standby: &Instance, branch: &Branch) -> Archiver {
    let redo = standby.value("SELECT redo_lsn FROM pg_control_checkpoint()").await.parse().unwrap();
    Archiver::new(branch.clone(), &standby.data().join("pg_wal"), redo, TimeDelta::zero())
}

pub async fn received(standby: &Instance) -> Option<FlushedLog> {
    let found = standby
        .value(
            "SELECT received_tli || ' ' || flushed_lsn FROM pg_stat_wal_receiver WHERE status = 'streaming'",
        )
        .await;
    let (timeline, end) = found.split_once(' ')?;
    Some(FlushedLog {
        timeline: Timeline(timeline.parse().ok()?),
        end: end.parse::<Lsn>().ok()?,
        complete_at: None,
    })
}

/// Returns the promoted copy.
pub async fn restore(
    bin: &Path,
    branch: &Branch,
    target: &RestoreTarget,
) -> ArchiveResult<(Instance, BaseId)> {
    let catalogue = branch.catalogue_for_restore().await?;
    let found = plan(&catalogue, target).unwrap();
    let (restore, mut copy) =
        (Restore::prepare(branch.clone(), catalogue, found).await?, Instance::empty(bin));
    let (end, data, sockets) = (restore.end, copy.data(), copy.home.path().join("upstream"));
    let laid_out = tokio::spawn(async move {
        restore.lay_out(&data, &watch::Sender::default()).await.map(|base| (restore, base))
    });
    let (restore, base) = laid_out.await.unwrap()?;
    std::fs::create_dir(&sockets).unwrap();
    let listener = UnixListener::bind(sockets.join(".s.PGSQL.5432")).unwrap();
    let mut serving = tokio::spawn(async move { restore.serve(&listener).await });
    copy.start(Some(&sockets));
    tokio::select! {
        error = &mut serving => return Err(error.unwrap()),
        () = copy.replay_to(end) => serving.abort(),
    }
    assert_eq!(copy.value("SELECT pg_last_wal_replay_lsn()").await, end.to_string());
    copy.promote().await;
    Ok((copy, base))
}
