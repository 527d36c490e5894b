//! Sends the keepers what they lack. Other nodes' segments are passed on too, so the trail outlasts all its first nodes.

use crate::policy::{AuditExtent, AuditIndex, AuditLimits, AuditSegment};
use crate::service::{ExtendSegment, OfferSegments};
use crate::state::{AuditState, RETRY_PAUSE, UPKEEP_PERIOD};
use quorate_model::NodeId;
use quorate_tasks::{Backoff, KeyedTasks, NextRun, Task, TaskFuture, TaskResult, progress, waiting};
use quorate_transport::CallError;
use quorate_transport::TypedCalls;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

const CALL_DEADLINE: Duration = Duration::from_secs(10);
/// The calls share their connection with those of failovers, so they are kept small.
const MAX_CHUNK_BYTES: u64 = 256 << 10;
const MAX_OFFERED: usize = 4_096;
/// A busy map is examined no more often than this.
const MAP_PAUSE: Duration = Duration::from_millis(200);

/// Keeps one task for each keeper.
pub fn task(state: Arc<AuditState>, stop: &CancellationToken) -> TaskFuture {
    Task::new("audit.follow_keepers")
        .on_change("map", state.parts.map_changes.clone())
        .min_pause(MAP_PAUSE)
        .until(stop)
        .repeat((state, Copiers::default()), |(state, copiers)| {
            Box::pin(async move {
                copiers.follow(state);
                Ok(NextRun::OnTrigger)
            })
        })
}

#[derive(Default)]
struct Copiers {
    started_for: Option<(BTreeSet<NodeId>, AuditLimits)>,
    tasks: KeyedTasks<NodeId>,
}

impl Copiers {
    fn follow(&mut self, state: &Arc<AuditState>) {
        let keepers = state.other_keepers();
        let wanted = Some((keepers.clone(), state.limits()));
        if self.started_for != wanted {
            // A keeper may now accept what it has declined, so all tasks begin anew.
            self.tasks = KeyedTasks::default();
            self.tasks.sync(keepers, |keeper| Copier::task(state.clone(), *keeper));
            self.started_for = wanted;
            state.has_work.notify_one();
        }
    }
}

struct Copier {
    state: Arc<AuditState>,
    keeper: NodeId,
    losses: broadcast::Receiver<NodeId>,
    settled: AuditIndex,
    upkeep_at: Instant,
    /// The last record that the previous run has offered, and whether it arrived.
    offered: Option<(u64, bool)>,
}

impl Copier {
    fn task(state: Arc<AuditState>, keeper: NodeId) -> TaskFuture {
        let copier = Copier {
            losses: state.parts.peers.on_lost(),
            state,
            keeper,
            settled: AuditIndex::new(),
            upkeep_at: Instant::now() + UPKEEP_PERIOD,
            offered: None,
        };
        Task::new("audit.copy")
            .subject(keeper)
            .woken_by("record")
            .woken_by("lost node")
            .backoff(Backoff::new(RETRY_PAUSE, RETRY_PAUSE))
            .repeat(copier, |copier| Box::pin(copier.run()))
    }

    async fn run(&mut self) -> TaskResult {
        if let Some((written, has_arrived)) = self.offered.take() {
            let reason = if has_arrived { "a record" } else { "the keeper" };
            waiting(reason, self.until_due(written, has_arrived)).await;
        }
        let written = self.state.progress.borrow().written;
        let copied = copy_all(&self.state, self.keeper, &mut self.settled).await;
        self.state.progress.send_modify(|now| {
            if copied.is_ok() {
                now.copied = now.copied.max(written);
            } else {
                now.failed.insert(self.keeper, written);
            }
        });
        if let Err(error) = &copied {
            // A keeper that is down or cannot write is reported as that node's problem.
            if !error.get_ref().is_some_and(|cause| cause.is::<CallError>()) {
                return Err(error.into());
            }
            tracing::debug!(keeper = %self.keeper, %error, "the audit trail was not copied");
        }
        self.offered = Some((written, copied.is_ok()));
        Ok(NextRun::Within(Duration::ZERO))
    }

    async fn until_due(&mut self, written: u64, has_arrived: bool) {
        let mut progress = self.state.progress.subscribe();
        tokio::select! {
            _ = async { progress.wait_for(|now| now.written > written).await.is_ok() } => {}
            () = sleep(RETRY_PAUSE), if !has_arrived => {}
            () = sleep_until(self.upkeep_at) => {
                self.upkeep_at = Instant::now() + UPKEEP_PERIOD;
                self.settled.clear();
            }
            // A lost keeper may return with an empty disk. Another lost node may have reached only this one.
            lost = self.losses.recv(), if has_arrived => {
                if lost.unwrap_or(self.keeper) == self.keeper {
                    self.settled.clear();
                }
            }
        }
    }
}

/// `settled` is what the keeper is known to have or to decline.
async fn copy_all(state: &Arc<AuditState>, keeper: NodeId, settled: &mut AuditIndex) -> io::Result<()> {
    let index = state.with_store(|store| Ok(store.index.clone())).await?;
    let mut due = Vec::from_iter(index.clone());
    due.retain(|(segment, extent)| settled.get(segment) != Some(extent));
    for chunk in due.rchunks(MAX_OFFERED) {
        let offer = OfferSegments(chunk.iter().copied().collect());
        let wanted = state.parts.peers.ask(keeper, offer, CALL_DEADLINE).await;
        for (segment, offset) in wanted.map_err(io::Error::other)?.into_iter().rev() {
            let extent = index.get(&segment).copied().unwrap_or_default();
            copy_segment(state, keeper, segment, offset, extent).await?;
        }
    }
    *settled = index;
    Ok(())
}

async fn copy_segment(
    state: &Arc<AuditState>,
    keeper: NodeId,
    segment: AuditSegment,
    mut offset: u64,
    extent: AuditExtent,
) -> io::Result<()> {
    while offset < extent.bytes {
        let length = MAX_CHUNK_BYTES.min(extent.bytes - offset);
        let bytes = state.with_store(move |store| store.read(segment, offset, length)).await?;
        let request = ExtendSegment { segment, offset, bytes: bytes.into(), last_ms: extent.last_ms };
        let held = state.parts.peers.ask(keeper, request, CALL_DEADLINE).await.map_err(io::Error::other)?;
        if held <= offset {
            return Err(io::Error::other("the keeper has lost the beginning of a segment"));
        }
        offset = held;
        progress();
    }
    Ok(())
}
