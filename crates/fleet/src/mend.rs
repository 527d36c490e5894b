//! Steps that restore a rule which does not hold: after a domain was corrected, a disk grew, or a primary failed over.
//!
//! Each makes one rule better and no rule before it worse, so they end.

use crate::layout::{Fit, Layout, NodeEntry, Step};
use crate::rules::{Strictness, promotion};
use quorate_model::{StepAction, StepReason};
use std::cmp::Reverse;
use std::collections::BTreeSet;

impl Layout<'_> {
    /// The steps that take a copy off a node: a swap first, if it is the primary.
    fn eviction(&self, database: usize, from: usize, reason: StepReason) -> Option<Vec<Step>> {
        let entry = &self.databases[database];
        let (kept, fits) = (entry.nodes_but(from), &self.fits[entry.kind]);
        // No rule is worth indexes that miss rows.
        let sorts_alike = |node: usize| fits[node] == Fit::Same || fits[from] != Fit::Same;
        let is_better =
            |node: usize| reason != StepReason::UpdateDomain || self.update_clashes(&kept, node) == 0;
        let to = self
            .best_place(entry, &kept, Strictness::All, |n| (sorts_alike(n) && is_better(n)).then_some(0))?;
        let mut steps = vec![Step { database, action: StepAction::Move, from, to, reason }];
        if entry.has_primary_on(from) {
            let to = self.best_successor(entry).filter(|node| sorts_alike(*node))?;
            steps.insert(0, Step { database, action: StepAction::Swap, from, to, reason });
        }
        Some(steps)
    }

    /// The secondaries of a database that share a domain with another of its copies.
    pub(crate) fn clashing(&self, database: usize, reason: StepReason) -> impl Iterator<Item = usize> {
        let (nodes, domain) = (&self.databases[database].nodes, domain_of(reason));
        let shares = move |a: usize, b: usize| a != b && domain(&self.nodes[a]) == domain(&self.nodes[b]);
        let sharing =
            nodes[1..].iter().copied().filter(|node| nodes.iter().any(|other| shares(*node, *other)));
        // In an order that does not depend on how the layout came about.
        sharing.collect::<BTreeSet<usize>>().into_iter()
    }

    /// The domains of the open nodes.
    pub(crate) fn open_domains(&self, reason: StepReason) -> BTreeSet<usize> {
        self.nodes.iter().filter(|node| node.is_open()).map(domain_of(reason)).collect()
    }

    /// Takes one copy of a database out of a domain that has two. `open` saves the search where no domain is free.
    pub(crate) fn separate(
        &self,
        database: usize,
        reason: StepReason,
        open: &BTreeSet<usize>,
    ) -> Option<Vec<Step>> {
        let (nodes, domain) = (&self.databases[database].nodes, domain_of(reason));
        let has_free =
            || open.iter().any(|free| nodes.iter().all(|node| domain(&self.nodes[*node]) != *free));
        self.clashing(database, reason)
            .filter(|_| has_free())
            .find_map(|node| self.eviction(database, node, reason))
    }

    /// Takes the largest database that has another place off a disk that is beyond its limit.
    pub(crate) fn relieve_disk(&self, node: usize, may_move: impl Fn(usize) -> bool) -> Option<Vec<Step>> {
        let room = |other: usize| self.disk_limit(other).saturating_sub(self.nodes[other].used_bytes);
        if self.nodes[node].used_bytes <= self.disk_limit(node) {
            return None;
        }
        let most = (0..self.nodes.len()).filter(|other| self.nodes[*other].is_open()).map(room).max()?;
        let mut held = self.nodes[node].databases.clone();
        held.retain(|database| may_move(*database) && (1..=most).contains(&self.databases[*database].bytes));
        held.sort_by_key(|database| (Reverse(self.databases[*database].bytes), *database));
        held.into_iter().find_map(|database| self.eviction(database, node, StepReason::DiskLimit))
    }

    /// Takes a promise off a node that has given too many: by a swap if one helps.
    pub(crate) fn relieve_promises(
        &self,
        node: usize,
        may_move: impl Fn(usize) -> bool,
    ) -> Option<Vec<Step>> {
        if !self.is_overbooked_in(node, self.nodes[node].promised) {
            return None;
        }
        let reason = StepReason::Promise;
        let held: BTreeSet<usize> =
            self.nodes[node].databases.iter().copied().filter(|d| may_move(*d)).collect();
        let held = || held.iter().copied();
        let swap = |database: usize| {
            let entry = Some(&self.databases[database]);
            let entry = entry.filter(|e| e.nodes[0] == node && self.is_overbooked_in(node, promotion(e)))?;
            let to = self.best_successor(entry).filter(|to| self.fits[entry.kind][*to] == Fit::Same)?;
            Some(vec![Step { database, action: StepAction::Swap, from: node, to, reason }])
        };
        let weighs = |database: &usize| self.is_overbooked_in(node, self.databases[*database].promise(false));
        held().find_map(swap).or_else(|| held().filter(weighs).find_map(|d| self.eviction(d, node, reason)))
    }
}

fn domain_of(reason: StepReason) -> fn(&NodeEntry) -> usize {
    if reason == StepReason::FaultDomain { |node| node.fault_domain } else { |node| node.update_domain }
}
