//! The records that wait for the disk, and the counts of repeated events. Pure.

use crate::event::{AuditEvent, AuditId, AuditKind, AuditLine};
use std::collections::BTreeMap;

const MAX_WAITING_BYTES_OF_KIND: usize = 8 << 20;
/// The most different events of a kind that are counted in one period.
pub const MAX_COUNTED: usize = 100;
const MAX_COUNTED_BYTES: usize = 4 << 10;

#[derive(Default)]
struct KindQueue {
    waiting_bytes: usize,
    /// How often each event of this period has recurred since its record.
    repetitions: BTreeMap<AuditEvent, u64>,
    /// Events of which only the number is kept.
    excess: u64,
}

#[derive(Default)]
pub struct AuditQueue {
    node: String,
    run: u32,
    pub last_number: u64,
    pub waiting: Vec<AuditLine>,
    kinds: BTreeMap<AuditKind, KindQueue>,
}

impl AuditQueue {
    pub fn new(node: String, run: u32) -> AuditQueue {
        AuditQueue { node, run, ..AuditQueue::default() }
    }

    /// Returns false if the event's details are lost.
    pub fn push(&mut self, event: AuditEvent, now_ms: u64) -> bool {
        let queue = self.kinds.entry(event.kind).or_default();
        if let Some(count) = queue.repetitions.get_mut(&event) {
            *count += 1;
            return true;
        }
        let can_count = queue.repetitions.len() < MAX_COUNTED;
        // Strangers can make up any number of names.
        let is_flood = event.kind == AuditKind::FailedLogin && !can_count;
        if is_flood || queue.waiting_bytes >= MAX_WAITING_BYTES_OF_KIND {
            queue.excess += 1;
            return false;
        }
        if event.kind.is_counted() && can_count && event.bytes() <= MAX_COUNTED_BYTES {
            queue.repetitions.insert(event.clone(), 0);
        }
        self.append(event, 1, now_ms);
        true
    }

    fn append(&mut self, event: AuditEvent, count: u64, at_ms: u64) {
        self.kinds.entry(event.kind).or_default().waiting_bytes += event.bytes();
        self.last_number += 1;
        let id = AuditId { at_ms, run: self.run, number: self.last_number };
        self.waiting.push(AuditLine { id, node: self.node.clone(), count, event });
    }

    pub fn is_counting(&self) -> bool {
        self.kinds.values().any(|queue| !queue.repetitions.is_empty() || queue.excess > 0)
    }

    /// Turns the counts into records. A kind whose queue is full goes on counting.
    pub fn end_period(&mut self, now_ms: u64) {
        let mut counts = Vec::new();
        for (kind, queue) in &mut self.kinds {
            if queue.waiting_bytes < MAX_WAITING_BYTES_OF_KIND {
                counts.extend(std::mem::take(&mut queue.repetitions));
                counts.push((AuditEvent::new(*kind, "too many to list"), std::mem::take(&mut queue.excess)));
            }
        }
        for (event, count) in counts.into_iter().filter(|(_, count)| *count > 0) {
            self.append(event, count, now_ms);
        }
    }

    pub fn remove_written(&mut self, kind: AuditKind, last_number: u64) {
        let is_written = |line: &mut AuditLine| line.event.kind == kind && line.id.number <= last_number;
        let bytes: usize = self.waiting.extract_if(.., is_written).map(|line| line.event.bytes()).sum();
        self.kinds.entry(kind).or_default().waiting_bytes -= bytes;
    }
}
