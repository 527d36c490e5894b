//! The dependencies between transactions, and the search for a cycle among them.

use std::collections::{BTreeMap, VecDeque};

/// Why one transaction comes before another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ListEdge {
    /// The other appended the next value.
    WriteWrite,
    /// The other read its value.
    WriteRead,
    /// The other appended the first value that its read lacks.
    ReadWrite,
    /// The other began after it was acknowledged.
    RealTime,
}

impl ListEdge {
    pub fn name(self) -> &'static str {
        match self {
            ListEdge::WriteWrite => "ww",
            ListEdge::WriteRead => "wr",
            ListEdge::ReadWrite => "rw",
            ListEdge::RealTime => "rt",
        }
    }
}

/// Each edge with the transaction that it leads to. The first edge leaves the last transaction.
pub(super) type ListCycle = Vec<(ListEdge, usize)>;

/// The edges that leave each transaction.
pub(super) struct ListGraph(pub Vec<Vec<(ListEdge, usize)>>);

impl ListGraph {
    pub fn add(&mut self, from: usize, edge: ListEdge, to: usize) {
        if from != to {
            self.0[from].push((edge, to));
        }
    }

    /// A short cycle of these kinds of edges. With `apart`, no two `rw` edges follow each other in it.
    pub fn cycle(&self, kinds: &[ListEdge], apart: bool) -> Option<ListCycle> {
        // Each transaction is two nodes. The odd one is reached by `rw` edges, and has none itself.
        let edges = |node: usize| -> Vec<_> {
            let is_odd = |edge: ListEdge| apart && edge == ListEdge::ReadWrite;
            let all = self.0[node / 2].iter();
            all.filter(|(edge, _)| kinds.contains(edge) && !(node % 2 == 1 && is_odd(*edge)))
                .map(|(edge, to)| (*edge, 2 * to + usize::from(is_odd(*edge))))
                .collect()
        };
        let doubled = ListGraph((0..2 * self.0.len()).map(edges).collect());
        let cycle = doubled.shortest_through(doubled.node_on_cycle()?)?;
        Some(cycle.into_iter().map(|(edge, node)| (edge, node / 2)).collect())
    }

    /// Depth first, without recursion: a path can be as long as the history.
    fn node_on_cycle(&self) -> Option<usize> {
        let (mut is_seen, mut is_on_path) = (vec![false; self.0.len()], vec![false; self.0.len()]);
        for root in 0..self.0.len() {
            let mut path = Vec::from_iter((!is_seen[root]).then(|| (root, self.0[root].iter())));
            while let Some((node, edges)) = path.last_mut() {
                (is_seen[*node], is_on_path[*node]) = (true, true);
                match edges.next() {
                    Some((_, to)) if is_on_path[*to] => return Some(*to),
                    Some((_, to)) if !is_seen[*to] => path.push((*to, self.0[*to].iter())),
                    Some(_) => {}
                    None => {
                        is_on_path[*node] = false;
                        path.pop();
                    }
                }
            }
        }
        None
    }

    fn shortest_through(&self, start: usize) -> Option<ListCycle> {
        let (mut queue, mut reached_by) = (VecDeque::from([start]), BTreeMap::new());
        while !reached_by.contains_key(&start) {
            let from = queue.pop_front()?;
            for (edge, to) in &self.0[from] {
                reached_by.entry(*to).or_insert_with(|| {
                    queue.push_back(*to);
                    (*edge, from)
                });
            }
        }
        let (mut cycle, mut node) = (Vec::new(), start);
        while cycle.is_empty() || node != start {
            let (edge, from) = reached_by[&node];
            cycle.push((edge, node));
            node = from;
        }
        cycle.reverse();
        Some(cycle)
    }
}
