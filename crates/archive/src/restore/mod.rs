//! Restores a database as an ordinary standby whose upstream is the archive, and whose log ends at the exact record.

mod files;
mod log_reader;
mod stop;

use crate::base::manifest::BaseManifest;
use crate::branch::Branch;
use crate::catalogue::Catalogue;
use crate::error::{ArchiveError, ArchiveResult};
use crate::names::{BaseId, ObjectName};
use crate::planner::RestorePlan;
use crate::timelines::Timelines;
use crate::upstream::{Standby, UpstreamEnd, WalFeed, WalSink};
use futures::future::BoxFuture;
use quorate_model::Lsn;
use quorate_model::Timeline;
use std::path::Path;
use std::sync::Arc;
use tokio::net::UnixListener;
use tokio::sync::watch;

pub use files::RestoreProgress;
pub use log_reader::ArchivedLogReader;

pub struct Restore {
    branch: Branch,
    catalogue: Arc<Catalogue>,
    plan: RestorePlan,
    timelines: Timelines,
    /// In bytes a second.
    rate: Option<u64>,
    /// The standby is ready for its promotion when it has replayed this far.
    pub end: Lsn,
    /// What the standby has last reported.
    pub replayed: watch::Sender<Lsn>,
}

impl Restore {
    /// Finds where the log ends, which takes a segment or two of it.
    pub fn prepare(
        branch: Branch,
        catalogue: Catalogue,
        plan: RestorePlan,
    ) -> BoxFuture<'static, ArchiveResult<Restore>> {
        Box::pin(async move {
            let catalogue = Arc::new(catalogue);
            let end = stop::find(&branch, &catalogue, &plan).await?;
            let timelines = catalogue.timelines.until(end);
            let replayed = watch::Sender::default();
            Ok(Restore { timelines, branch, catalogue, plan, rate: None, end, replayed })
        })
    }

    /// Limits how many bytes a second [`Restore::lay_out`] writes.
    pub fn with_rate(self, rate: Option<u64>) -> Restore {
        Restore { rate, ..self }
    }

    pub fn plan(&self) -> &RestorePlan {
        &self.plan
    }

    async fn whole_manifest(&self, base: BaseId) -> ArchiveResult<BaseManifest> {
        let manifest = BaseManifest::load(&self.branch, base).await?;
        self.branch.check_packs(&self.catalogue, manifest.packs.keys()).map(|()| manifest)
    }

    /// The size of the base backup's files, and what its packs take in the store. A damaged base is passed over.
    pub async fn base_bytes(&self) -> ArchiveResult<(u64, u64)> {
        let mut loaded = self.whole_manifest(self.plan.base).await;
        for older in &self.plan.older_bases {
            if loaded.as_ref().is_err_and(ArchiveError::is_unreadable) {
                loaded = self.whole_manifest(*older).await;
            }
        }
        let manifest = loaded?;
        let is_used =
            |name: &ObjectName| matches!(name, ObjectName::Pack(id) if manifest.packs.contains_key(id));
        let packs = self.catalogue.objects.iter().filter(|object| is_used(&object.name));
        Ok((manifest.bytes(), packs.map(|object| object.bytes).sum()))
    }

    /// Fills an empty directory that only the caller can write. The caller then flushes it, gives it to the instance's
    /// user and writes its configuration. Returns the base that was used: an older one, if the plan's is damaged.
    pub fn lay_out<'a>(
        &'a self,
        data: &'a Path,
        progress: &'a watch::Sender<RestoreProgress>,
    ) -> BoxFuture<'a, ArchiveResult<BaseId>> {
        Box::pin(async move {
            files::check_empty(data).await?;
            let mut base = self.plan.base;
            let mut older = self.plan.older_bases.iter();
            loop {
                let attempt = async {
                    let manifest = self.whole_manifest(base).await?;
                    files::write(&self.branch, manifest, &self.timelines, data, self.rate, progress).await
                };
                let error = match attempt.await {
                    Ok(()) => return Ok(base),
                    Err(error) => error,
                };
                files::clear(data).await?;
                let Some(next) = older.next().filter(|_| error.is_unreadable()) else { return Err(error) };
                tracing::warn!(%error, "restoring from an older base backup");
                base = *next;
            }
        })
    }

    /// Is the standby's primary until it is dropped, or the archive fails. After that it can be called again.
    /// It asks for no password, so only the instance may be able to reach the socket.
    pub fn serve<'a>(&'a self, listener: &'a UnixListener) -> BoxFuture<'a, ArchiveError> {
        Box::pin(async move {
            let mut accepted = listener.accept().await;
            loop {
                let mut standby = match accepted {
                    Ok((socket, _)) => Standby::new(socket),
                    Err(source) => {
                        return ArchiveError::File { path: "the upstream's socket".into(), source };
                    }
                };
                let serve = async {
                    standby.read_startup().await?;
                    standby.serve(self).await
                };
                // A standby has one connection, so a new one replaces it, however that has got stuck.
                accepted = tokio::select! {
                    next = listener.accept() => next,
                    Err(end) = serve => match end {
                        UpstreamEnd::Feed(error) => return error,
                        UpstreamEnd::StandbyLeft => listener.accept().await,
                    },
                };
            }
        })
    }
}

impl WalFeed for Restore {
    /// The restore goes on as soon as the standby reports the end.
    const KEEPALIVE_EVERY: std::time::Duration = std::time::Duration::from_millis(50);

    fn facts(&self) -> crate::branch::BranchFacts {
        self.branch.facts
    }

    fn timelines(&self) -> Timelines {
        self.timelines.clone()
    }

    fn newest_timeline(&self) -> Timeline {
        self.timelines.current()
    }

    fn end(&self) -> Lsn {
        self.end
    }

    async fn read(&self, from: Lsn, timeline: Timeline, to: WalSink) -> ArchiveResult<()> {
        let Some(end) = self.timelines.end_of(timeline).filter(|end| from <= *end) else {
            return Err(ArchiveError::Diverged(format!(
                "the standby asks for {from} on timeline {timeline}"
            )));
        };
        let mut reader =
            ArchivedLogReader::new(&self.branch, self.catalogue.clone(), from..end.min(self.end));
        while let Some((start, bytes)) = reader.next(|_| ()).await? {
            to.send(start.max(from), bytes.slice((from.since(start) as usize).min(bytes.len())..)).await;
        }
        Ok(())
    }

    fn note_report(&self, _: Lsn, replayed: Lsn) {
        self.replayed.send_replace(replayed);
    }
}
