//! Finds what an isolation level forbids in a history of lists.
//!
//! The last state of a list is the order of its versions. A transaction without a known outcome counts as committed if one
//! of its values is there. Of those that did not commit, only the reads are judged.

use super::graph::ListEdge::{ReadWrite, RealTime, WriteRead, WriteWrite};
use super::graph::{ListCycle, ListEdge, ListGraph};
use super::history::{IsolationLevel, ListHistory, ListStep, ListTransaction};
use crate::ledger::WriteOutcome;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

#[derive(Clone, Debug)]
pub struct ListAnomaly {
    pub name: &'static str,
    pub text: String,
}

impl fmt::Display for ListAnomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.name, self.text)
    }
}

/// Every anomaly that needs no cycle, and one cycle of the gravest kind.
pub fn find(history: &ListHistory, level: IsolationLevel) -> Vec<ListAnomaly> {
    let all = &history.transactions[..];
    let writers = (0..).zip(all).flat_map(|(id, one)| one.appends().map(move |append| (append, id)));
    let graph = ListGraph(vec![Vec::new(); all.len()]);
    let mut search =
        Search { all, last: &history.last, writers: writers.collect(), graph, found: Vec::new() };
    for (key, list) in &history.last {
        search.check_values(*key, list, None);
        let writers = Vec::from_iter(list.iter().filter_map(|value| search.writer(*key, *value)));
        writers.windows(2).for_each(|pair| search.graph.add(pair[0], WriteWrite, pair[1]));
    }
    let committed = Vec::from_iter((0..all.len()).filter(|id| search.has_committed(&all[*id])));
    for &id in &committed {
        search.check_appends(id);
        search.check_internal(id, level);
        all[id].reads().for_each(|(key, list)| search.check_read(id, key, list));
    }
    for id in (0..all.len()).filter(|id| committed.binary_search(id).is_err()) {
        all[id].reads().for_each(|(key, list)| search.check_uncommitted_read(id, key, list));
    }
    search.add_real_time(&committed);
    if let Some(cycle) = forbidden(level).iter().find_map(|(kinds, apart)| search.graph.cycle(kinds, *apart))
    {
        search.note_cycle(&cycle);
    }
    search.found
}

/// The cycles that a level forbids: their kinds of edges, and whether their `rw` edges must be apart.
///
/// Quorate promises that a snapshot has every commit that was acknowledged before (safety:fresh-reads). So an `rt` edge
/// counts like a `wr` edge. Nobody promises that the serial order of `SERIALIZABLE` follows real time beyond that.
fn forbidden(level: IsolationLevel) -> &'static [(&'static [ListEdge], bool)] {
    const CYCLES: [(&[ListEdge], bool); 6] = [
        (&[WriteWrite], false),
        (&[WriteWrite, WriteRead], false),
        (&[WriteWrite, WriteRead, RealTime], false),
        (&[WriteWrite, WriteRead, ReadWrite], true),
        (&[WriteWrite, WriteRead, ReadWrite, RealTime], true),
        (&[WriteWrite, WriteRead, ReadWrite], false),
    ];
    match level {
        IsolationLevel::ReadCommitted => &CYCLES[..3],
        IsolationLevel::RepeatableRead => &CYCLES[..5],
        IsolationLevel::Serializable => &CYCLES,
    }
}

struct Search<'a> {
    all: &'a [ListTransaction],
    last: &'a BTreeMap<u64, Vec<u64>>,
    /// By key and value.
    writers: BTreeMap<(u64, u64), usize>,
    graph: ListGraph,
    found: Vec<ListAnomaly>,
}

impl<'a> Search<'a> {
    fn last(&self, key: u64) -> &'a [u64] {
        self.last.get(&key).map(Vec::as_slice).unwrap_or_default()
    }

    fn writer(&self, key: u64, value: u64) -> Option<usize> {
        self.writers.get(&(key, value)).copied()
    }

    fn has_committed(&self, one: &ListTransaction) -> bool {
        match one.outcome {
            WriteOutcome::Acknowledged => true,
            WriteOutcome::Failed(_) => false,
            WriteOutcome::Unknown(_) => one.appends().any(|(key, value)| self.last(key).contains(&value)),
        }
    }

    fn note(&mut self, name: &'static str, what: String, involved: impl IntoIterator<Item = usize>) {
        let lines = String::from_iter(involved.into_iter().map(|id| format!("\n  T{id}: {}", self.all[id])));
        self.found.push(ListAnomaly { name, text: what + &lines });
    }

    /// Of a list that was read, or of a last one.
    fn check_values(&mut self, key: u64, list: &[u64], reader: Option<usize>) {
        let mut seen = BTreeSet::new();
        for &value in list {
            let writer = self.writer(key, value);
            let (name, what) = match writer.map(|id| &self.all[id].outcome) {
                None => ("garbage", "which nobody appended"),
                Some(WriteOutcome::Failed(_)) => ("G1a", "whose transaction failed"),
                Some(_) if !seen.insert(value) => ("duplicate", "twice"),
                Some(_) => continue,
            };
            self.note(name, format!("k{key} has {value}, {what}"), writer.into_iter().chain(reader));
        }
    }

    fn check_appends(&mut self, id: usize) {
        let all = self.all;
        for (key, value) in all[id].appends() {
            if !self.last(key).contains(&value) {
                self.note("lost append", format!("k{key} lacks {value} at the end"), [id]);
            }
        }
    }

    /// A read ends with the transaction's own earlier appends, and has none of its later ones. In a snapshot, what comes
    /// before them never changes.
    fn check_internal(&mut self, id: usize, level: IsolationLevel) {
        let (all, mut own, mut snapshot) = (self.all, BTreeMap::<u64, Vec<u64>>::new(), BTreeMap::new());
        for step in &all[id].steps {
            match step {
                ListStep::Append { key, value } => own.entry(*key).or_default().push(*value),
                ListStep::Read { key, list } => {
                    let others = list.strip_suffix(own.entry(*key).or_default().as_slice());
                    let is_consistent = others.is_some_and(|others| {
                        others.iter().all(|value| self.writer(*key, *value) != Some(id))
                            && (level == IsolationLevel::ReadCommitted
                                || *snapshot.entry(*key).or_insert(others) == others)
                    });
                    if !is_consistent {
                        self.note("internal", format!("a read of k{key} contradicts its transaction"), [id]);
                    }
                }
            }
        }
    }

    /// Checks that a read is a version of the list, and a fresh one. Returns the writers of the later versions.
    fn check_version(&mut self, id: usize, key: u64, list: &[u64]) -> Option<Vec<usize>> {
        let (all, last) = (self.all, self.last(key));
        let Some(missed) = last.strip_prefix(list) else {
            self.check_values(key, list, Some(id));
            self.note("incompatible order", format!("k{key} was {list:?}, and ends as {last:?}"), [id]);
            return None;
        };
        let later = Vec::from_iter(missed.iter().filter_map(|value| self.writer(key, *value)));
        let is_earlier =
            |writer: &&usize| all[**writer].acknowledged_at().is_some_and(|at| at < all[id].began);
        if let Some(&writer) = later.iter().find(is_earlier) {
            self.note("stale read", format!("a read of k{key} lacks an acknowledged append"), [writer, id]);
        }
        Some(later)
    }

    /// On a deposed primary, no transaction that appends commits. Its client has seen the reads all the same.
    fn check_uncommitted_read(&mut self, id: usize, key: u64, list: &[u64]) {
        let others =
            Vec::from_iter(list.iter().copied().filter(|value| self.writer(key, *value) != Some(id)));
        self.check_version(id, key, &others);
    }

    /// Also adds the read's edges.
    fn check_read(&mut self, id: usize, key: u64, list: &[u64]) {
        let (all, Some(later)) = (self.all, self.check_version(id, key, list)) else { return };
        if let Some(&value) = list.last()
            && let Some(writer) = self.writer(key, value).filter(|writer| *writer != id)
        {
            self.graph.add(writer, WriteRead, id);
            if all[writer].appends().filter(|(to, _)| *to == key).last() != Some((key, value)) {
                self.note(
                    "G1b",
                    format!("k{key} was read between two appends of one transaction"),
                    [writer, id],
                );
            }
        }
        if let Some(&next) = later.first() {
            self.graph.add(id, ReadWrite, next);
        }
    }

    /// Leaves out the edges that follow from others, of which there would be one for nearly every pair.
    fn add_real_time(&mut self, committed: &[usize]) {
        let all = self.all;
        let ends = committed.iter().filter_map(|id| Some((all[*id].acknowledged_at()?, true, *id)));
        let events = BTreeSet::from_iter(committed.iter().map(|id| (all[*id].began, false, *id)).chain(ends));
        let mut latest: Vec<usize> = Vec::new();
        for (_, is_end, id) in events {
            if is_end {
                latest.retain(|other| all[*other].ended >= all[id].began);
                latest.push(id);
            } else {
                latest.iter().for_each(|other| self.graph.add(*other, RealTime, id));
            }
        }
    }

    fn note_cycle(&mut self, cycle: &ListCycle) {
        let pairs = || cycle.iter().zip(cycle.iter().cycle().skip(1));
        let count = |kind| cycle.iter().filter(|(edge, _)| *edge == kind).count();
        let name = match count(ReadWrite) {
            0 if count(WriteRead) == 0 => "G0",
            0 => "G1c",
            1 => "G-single",
            _ if pairs().any(|(a, b)| a.0 == ReadWrite && b.0 == ReadWrite) => "G2-item",
            _ => "G-nonadjacent",
        };
        // Several `rt` edges in a row are one.
        let steps =
            Vec::from_iter(pairs().filter(|(a, b)| a.0 != RealTime || b.0 != RealTime).map(|(a, _)| *a));
        let start = String::from_iter(steps.last().map(|(_, id)| format!("T{id}")));
        let arrows = String::from_iter(steps.iter().map(|(edge, id)| format!(" -{}-> T{id}", edge.name())));
        self.note(name, start + &arrows, BTreeSet::from_iter(steps.iter().map(|(_, id)| *id)));
    }
}
