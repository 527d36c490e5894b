//! Keeps a node out for longer each time that it fails.

use quorate_model::{NodeFault, NodeId};
use quorate_tasks::Backoff;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A fault that returns within this time has not ended.
const LINGER_MS: u64 = 1_000;
const HOLD: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(32));
/// A node's record ends when it has been back for this long.
const FORGET_AFTER_MS: u64 = 60_000;
const FAULT_POINTS: u32 = 2;
/// An absence counts for less, because the ring finds it sooner.
const ABSENCE_POINTS: u32 = 1;
const FREE_POINTS: u32 = 2;
const FREE_CRASHES: u32 = 4;

fn hold_ms(excess: u32) -> u64 {
    if excess == 0 { 0 } else { HOLD.delay_after(excess).as_millis() as u64 }
}

pub(super) fn hold_after_crashes_ms(early_crashes: u32) -> u64 {
    hold_ms(early_crashes.saturating_sub(FREE_CRASHES))
}

#[derive(Default)]
pub(super) struct FlapHistory(BTreeMap<NodeId, FlapRecord>);

#[derive(Default)]
struct FlapRecord {
    points: u32,
    /// An absence has no fault.
    fault: Option<NodeFault>,
    failed_at_ms: u64,
}

impl FlapRecord {
    fn held_until_ms(&self) -> u64 {
        self.failed_at_ms + hold_ms(self.points.saturating_sub(FREE_POINTS))
    }
}

impl FlapHistory {
    pub fn forget(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    pub fn retain(&mut self, is_member: impl Fn(&NodeId) -> bool) {
        self.0.retain(|node, _| is_member(node));
    }

    /// Records that the node has this fault now, or else has just become absent.
    pub fn record(&mut self, node: NodeId, fault: Option<NodeFault>, now_ms: u64) {
        let record = self.0.entry(node).or_default();
        if record.points == 0 || now_ms > record.failed_at_ms + LINGER_MS {
            record.points += if fault.is_some() { FAULT_POINTS } else { ABSENCE_POINTS };
        }
        record.fault = fault;
        record.failed_at_ms = now_ms;
    }

    /// Records `faults`, and adds the nodes that must stay out, as far as the cluster can spare them.
    pub fn hold(
        &mut self,
        faults: &mut BTreeMap<NodeId, NodeFault>,
        absent: &BTreeSet<NodeId>,
        minority: usize,
        now_ms: u64,
    ) {
        self.0.retain(|_, record| now_ms < record.held_until_ms() + FORGET_AFTER_MS);
        for (node, fault) in faults.iter() {
            self.record(*node, Some(*fault), now_ms);
        }
        for (node, record) in &mut self.0 {
            if absent.contains(node) {
                // The hold begins at its return.
                record.fault = None;
                record.failed_at_ms = now_ms;
                continue;
            }
            let lingering = record.fault.filter(|_| now_ms <= record.failed_at_ms + LINGER_MS);
            let held = (now_ms < record.held_until_ms()).then_some(NodeFault::Flapping);
            if let Some(fault) = lingering.or(held)
                && faults.len() + absent.len() < minority
            {
                faults.entry(*node).or_insert(fault);
            }
        }
    }
}
