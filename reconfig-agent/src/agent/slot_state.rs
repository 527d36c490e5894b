//! What a replica knows of its anchor, and a primary of its standbys'. See `slots` for the mechanism.

use crate::decide::slots::SlotSurvey;
use parking_lot::Mutex;
use quorate_model::{Lsn, ReplicaId, SlotsReport};
use std::collections::BTreeMap;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

#[derive(Default)]
pub struct LogicalSlots {
    pub state: Mutex<SlotsState>,
    /// Somebody waits for a round.
    pub wanted: Notify,
    /// Announces that the anchor's state or a standby's hold was set.
    pub target_set: watch::Sender<()>,
    /// Held while the anchor is created or advanced.
    pub moving: tokio::sync::Mutex<()>,
}

#[derive(Default)]
pub struct SlotsState {
    pub waiting: Vec<oneshot::Sender<Result<SlotsReport, String>>>,
    /// The postmaster that all below is about.
    pub pid: Option<u32>,
    pub anchor: AnchorState,
    /// The anchor's position before its last advance.
    pub settled: Lsn,
    /// The last survey of an idle instance and its time, until the daemon may have changed a slot.
    pub idle_survey: Option<(SlotSurvey, Instant)>,
    /// Of a standby: it has an anchor, or its primary has none.
    pub is_fit: bool,
    /// Of a standby: it has failed to get one, time and again.
    pub has_failed: bool,
    /// Of a primary, like those below.
    pub report: Option<SlotsReport>,
    pub standbys: BTreeMap<ReplicaId, StandbyAnchor>,
    /// The standby that restarts for its anchor, and since when.
    pub turn: Option<(ReplicaId, Instant)>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum AnchorState {
    #[default]
    Unknown,
    /// There is none, and none is to be made here.
    Absent,
    /// The primary is to make one.
    Due,
    /// It may advance to this floor.
    Held(Lsn),
}

pub struct StandbyAnchor {
    /// The primary's anchor stays at or before it.
    pub hold: Option<Lsn>,
    pub is_held: bool,
    pub keep_bytes: u64,
    pub heard: Instant,
}

impl StandbyAnchor {
    /// One that is not known yet, or that fetches its anchor.
    pub fn awaited() -> StandbyAnchor {
        StandbyAnchor { hold: Some(Lsn(0)), is_held: false, keep_bytes: u64::MAX, heard: Instant::now() }
    }
}
