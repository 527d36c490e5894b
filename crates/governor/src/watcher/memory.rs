//! Measures the memory of each session: its backend's, its parallel workers', and the shared memory of their query.

use quorate_throttle::process::{self, ProcessMemory};
use std::collections::{BTreeMap, BTreeSet};

/// Beyond this many, what is known of the instance's segments is learnt again.
const MAX_SEGMENTS: usize = 4_096;

/// Sizes by inode.
type Segments = BTreeMap<u64, u64>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SessionMemory {
    pub resident: u64,
    /// With the backend's address space instead, as the kernel's limit counts it.
    pub allocated: u64,
}

#[derive(Debug, Default)]
pub struct MemoryMeter {
    /// The size of each process's mappings when they were read, which takes long, and its segments then.
    mapped: BTreeMap<u32, (u64, Segments)>,
    /// Buffers and statistics belong to no session. The postmaster or an idle backend has them, or several sessions.
    of_instance: BTreeSet<u64>,
}

impl MemoryMeter {
    /// Blocking. `backends` has the backend of each process's session.
    pub fn measure(
        &mut self,
        postmaster: u32,
        backends: &BTreeMap<u32, u32>,
        idle: &BTreeSet<u32>,
    ) -> BTreeMap<u32, SessionMemory> {
        let pids =
            Vec::from_iter(backends.keys().copied().chain((!backends.is_empty()).then_some(postmaster)));
        let memory = process::measure_all(&pids, process::memory);
        let mut known = std::mem::take(&mut self.mapped);
        for (pid, now) in &memory {
            let is_same = |(mapped, segments): &(u64, Segments)| {
                *mapped == now.mapped && segments.keys().all(|inode| self.of_instance.contains(inode))
            };
            let read = || Some((now.mapped, process::shared_segments(*pid).ok()?));
            let mapped = known.remove(pid).filter(is_same).or_else(read);
            self.mapped.extend(mapped.map(|mapped| (*pid, mapped)));
        }
        self.add_up(
            &memory,
            |pid| backends.get(&pid).copied().filter(|session| !idle.contains(session)),
            backends,
        )
    }

    /// `working` is a process's session, unless that is idle.
    fn add_up(
        &mut self,
        memory: &BTreeMap<u32, ProcessMemory>,
        working: impl Fn(u32) -> Option<u32>,
        backends: &BTreeMap<u32, u32>,
    ) -> BTreeMap<u32, SessionMemory> {
        if self.of_instance.len() > MAX_SEGMENTS {
            self.of_instance.clear();
        }
        let mut owners: BTreeMap<u64, (Option<u32>, u64)> = BTreeMap::new();
        for (pid, (_, segments)) in &self.mapped {
            for (inode, bytes) in segments {
                let (owner, _) = *owners.entry(*inode).or_insert((working(*pid), *bytes));
                self.of_instance.extend((owner.is_none() || owner != working(*pid)).then_some(*inode));
            }
        }
        let mut sessions: BTreeMap<u32, SessionMemory> = BTreeMap::new();
        let mut add = |session, resident, allocated| {
            let sum = sessions.entry(session).or_default();
            *sum = SessionMemory { resident: sum.resident + resident, allocated: sum.allocated + allocated };
        };
        for (pid, session) in backends {
            let Some(own) = memory.get(pid) else { continue };
            add(*session, own.private, if pid == session { own.data } else { own.private });
        }
        for (_, (owner, bytes)) in owners.into_iter().filter(|(inode, _)| !self.of_instance.contains(inode)) {
            owner.into_iter().for_each(|session| add(session, bytes, bytes));
        }
        sessions
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_has_its_workers_and_their_segments_but_not_the_instances() {
        // The postmaster 1, the session 2 with its worker 3, and the session 4.
        let segments = [(1, vec![10]), (2, vec![10, 11, 12]), (3, vec![10, 12, 13]), (4, vec![10, 11])];
        let mapped =
            segments.map(|(pid, inodes)| (pid, (0, inodes.into_iter().map(|inode| (inode, 100)).collect())));
        let mut meter = MemoryMeter { mapped: mapped.into(), ..MemoryMeter::default() };
        let memory = [1, 2, 3, 4].map(|pid| (pid, ProcessMemory { private: 1, data: 5, mapped: 0 })).into();
        let backends = BTreeMap::from([(2, 2), (3, 2), (4, 4)]);
        let sessions = meter.add_up(&memory, |pid| backends.get(&pid).copied(), &backends);
        assert_eq!(sessions[&2], SessionMemory { resident: 202, allocated: 206 });
        assert_eq!(sessions[&4], SessionMemory { resident: 1, allocated: 5 });
    }
}
