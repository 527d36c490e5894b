//! Which nodes keep the trail, and which segments they keep. Pure.

use crate::event::{AuditId, AuditKind};
use quorate_model::settings::{AUDIT_KEEP, AUDIT_SIZE, Setting};
use quorate_model::{Feature, NodeId, PartitionMap, Release, SettingOwner};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

const KEEPERS: usize = 3;
/// Whole segments are deleted, so each holds at most this part of a kind's size and time.
const SEGMENTS_OF_KIND: u64 = 16;
const MAX_SEGMENT_BYTES: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AuditSegment {
    /// The first record. No other has an earlier time.
    pub first: AuditId,
    pub kind: AuditKind,
}

impl AuditSegment {
    pub fn file_name(self) -> String {
        format!("{}.{}.jsonl", self.kind.name(), self.first)
    }

    pub fn of_file(name: &str) -> Option<AuditSegment> {
        let (kind, first) = name.strip_suffix(".jsonl")?.split_once('.')?;
        Some(AuditSegment { first: AuditId::parse(first)?, kind: AuditKind::named(kind)? })
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditExtent {
    pub bytes: u64,
    /// The time of the segment's latest record.
    pub last_ms: u64,
}

pub type AuditIndex = BTreeMap<AuditSegment, AuditExtent>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuditLimits {
    pub keep_ms: u64,
    pub bytes: u64,
}

impl AuditLimits {
    /// A node that has not read the map yet deletes nothing.
    pub fn of(map: &PartitionMap) -> AuditLimits {
        let value = |setting: &Setting| {
            let stored = map.setting(SettingOwner::Cluster, setting).text.parse::<u64>().ok();
            stored.filter(|_| !map.nodes.is_empty()).unwrap_or(u64::MAX)
        };
        AuditLimits { keep_ms: value(&AUDIT_KEEP).saturating_mul(1_000), bytes: value(&AUDIT_SIZE) }
    }

    fn share(self, kind: AuditKind) -> u64 {
        self.bytes / 100 * kind.share_percent()
    }

    /// Whether a segment of this length takes a further record of this time.
    pub fn has_room(self, segment: AuditSegment, bytes: u64, at_ms: u64) -> bool {
        let age_ms = at_ms.checked_sub(segment.first.at_ms);
        bytes < MAX_SEGMENT_BYTES.min(self.share(segment.kind) / SEGMENTS_OF_KIND)
            && age_ms.is_some_and(|age_ms| age_ms <= self.keep_ms / SEGMENTS_OF_KIND)
    }

    pub fn oldest_ms(self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.keep_ms)
    }

    /// The segments that are too old or exceed their kind's share. A kind's newest is never too large.
    pub fn surplus(self, index: &AuditIndex, now_ms: u64) -> BTreeSet<AuditSegment> {
        let mut newest_first = Vec::from_iter(index);
        newest_first.sort_by_key(|(segment, extent)| Reverse((extent.last_ms, **segment)));
        let mut used = BTreeMap::<AuditKind, u64>::new();
        let mut surplus = BTreeSet::new();
        for (segment, extent) in newest_first {
            let used = used.entry(segment.kind).or_default();
            let is_newest = *used == 0;
            *used = used.saturating_add(extent.bytes);
            if extent.last_ms < self.oldest_ms(now_ms) || !is_newest && *used > self.share(segment.kind) {
                surplus.insert(*segment);
            }
        }
        surplus
    }
}

/// The nodes that hold the whole trail: the oldest ones that stay, in different fault domains if possible.
pub fn keepers(map: &PartitionMap) -> BTreeSet<NodeId> {
    let mut domains = BTreeSet::new();
    let mut ranked = BTreeSet::new();
    for node in map.nodes.values() {
        let has_trail = Release::of(&node.version) >= Feature::AccessControl.release();
        if has_trail && !map.roster.removed.contains(&node.id) {
            let is_leaving = map.is_leaving(node.id);
            let shares_domain = is_leaving || !domains.insert(&node.fault_domain);
            ranked.insert((is_leaving, shares_domain, node.id));
        }
    }
    ranked.into_iter().take(KEEPERS).map(|(.., node)| node).collect()
}
