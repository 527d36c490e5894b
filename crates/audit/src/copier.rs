//! Sends the keepers what they lack. Other nodes' segments are passed on too, so the trail outlasts all its first nodes.

use crate::policy::{AuditExtent, AuditIndex, AuditSegment};
use crate::service::{ExtendSegment, OfferSegments};
use crate::state::{AuditState, RETRY_PAUSE, UPKEEP_PERIOD};
use quorate_model::NodeId;
use quorate_transport::TypedCalls;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

const CALL_DEADLINE: Duration = Duration::from_secs(10);
/// The calls share their connection with those of failovers, so they are kept small.
const MAX_CHUNK_BYTES: u64 = 256 << 10;
const MAX_OFFERED: usize = 4_096;
/// A busy map is examined no more often than this.
const MAP_PAUSE: Duration = Duration::from_millis(200);

/// Keeps one task for each keeper, until it is dropped.
pub async fn run(state: Arc<AuditState>) {
    let mut changes = state.parts.map_changes.clone();
    loop {
        let keepers = state.other_keepers();
        let limits = state.limits();
        let _tasks = JoinSet::from_iter(keepers.iter().map(|keeper| supply(state.clone(), *keeper)));
        while state.other_keepers() == keepers && state.limits() == limits {
            sleep(MAP_PAUSE).await;
            if changes.changed().await.is_err() {
                return;
            }
        }
        state.has_work.notify_one();
    }
}

async fn supply(state: Arc<AuditState>, keeper: NodeId) {
    let mut progress = state.progress.subscribe();
    let mut losses = state.parts.peers.on_lost();
    let mut settled = AuditIndex::new();
    let mut upkeep_at = Instant::now() + UPKEEP_PERIOD;
    loop {
        let written = progress.borrow().written;
        let copied = copy_all(&state, keeper, &mut settled).await;
        state.progress.send_modify(|now| {
            if copied.is_ok() {
                now.copied = now.copied.max(written);
            } else {
                now.failed.insert(keeper, written);
            }
        });
        if let Err(error) = &copied {
            tracing::debug!(%keeper, %error, "the audit trail was not copied");
        }
        tokio::select! {
            _ = async { progress.wait_for(|now| now.written > written).await.is_ok() } => {}
            () = sleep(RETRY_PAUSE), if copied.is_err() => {}
            () = sleep_until(upkeep_at) => {
                upkeep_at = Instant::now() + UPKEEP_PERIOD;
                settled.clear();
            }
            // A lost keeper may return with an empty disk. Another lost node may have reached only this one.
            lost = losses.recv(), if copied.is_ok() => {
                if lost.unwrap_or(keeper) == keeper {
                    settled.clear();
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
    }
    Ok(())
}
