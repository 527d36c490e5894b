//! Derives the faults of a chaos run from a seed.

use crate::containers::NODES;
use clap::ValueEnum;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use std::time::Duration;

const SHORTEST_HOLD_S: f64 = 0.3;
/// Longer than an unhealthy voter stays in its database's configuration.
const LONGEST_HOLD_S: f64 = 6.0;

/// "Other" is any node but the primary's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum ChaosKind {
    KillPrimary,
    KillOther,
    KillAll,
    PausePrimary,
    PauseOther,
    RestartPrimary,
    RestartOther,
    /// A new container for the same volume, at another address.
    Recreate,
    /// The primary is on the smaller side.
    CutPrimary,
    /// The primary is on the larger side.
    CutOthers,
    /// A node loses its volume and is replaced.
    EmptyVolume,
}

impl ChaosKind {
    pub fn all() -> &'static [ChaosKind] {
        ChaosKind::value_variants()
    }

    pub fn name(self) -> &'static str {
        match self {
            ChaosKind::KillPrimary => "kill-primary",
            ChaosKind::KillOther => "kill-other",
            ChaosKind::KillAll => "kill-all",
            ChaosKind::PausePrimary => "pause-primary",
            ChaosKind::PauseOther => "pause-other",
            ChaosKind::RestartPrimary => "restart-primary",
            ChaosKind::RestartOther => "restart-other",
            ChaosKind::Recreate => "recreate",
            ChaosKind::CutPrimary => "cut-primary",
            ChaosKind::CutOthers => "cut-others",
            ChaosKind::EmptyVolume => "empty-volume",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChaosFault {
    pub kind: ChaosKind,
    /// How long the fault lasts at least.
    pub hold: Duration,
    /// Chooses between a kind's two forms: one node cut off or two, `restart` or `stop`, the primary or another node.
    pub coin: bool,
    /// The order in which nodes become victims.
    pub order: [&'static str; NODES.len()],
}

impl ChaosFault {
    /// The nodes that are hit, given where the primary is.
    pub fn victims(&self, primary: &str) -> Vec<&'static str> {
        use ChaosKind::*;
        let (hits_primary, count) = match self.kind {
            KillPrimary | PausePrimary | RestartPrimary => (true, 1),
            KillOther | PauseOther | RestartOther => (false, 1),
            KillAll => (true, NODES.len()),
            Recreate | EmptyVolume => (self.coin, 1),
            CutPrimary | CutOthers => (self.kind == CutPrimary, 1 + usize::from(self.coin)),
        };
        let mut victims = self.order.to_vec();
        victims.sort_by_key(|node| (*node == primary) != hits_primary);
        victims.truncate(count);
        victims
    }
}

/// Faults without end, in rounds that each have every kind once.
pub fn faults(seed: u64, kinds: &[ChaosKind]) -> impl Iterator<Item = ChaosFault> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut round = Vec::new();
    std::iter::from_fn(move || {
        if round.is_empty() {
            round = kinds.to_vec();
            round.shuffle(&mut random);
        }
        let mut order = NODES;
        order.shuffle(&mut random);
        // Log-uniform, because most races are over within a second.
        let hold = SHORTEST_HOLD_S * (LONGEST_HOLD_S / SHORTEST_HOLD_S).powf(random.random());
        Some(ChaosFault {
            kind: round.pop()?,
            hold: Duration::from_secs_f64(hold),
            coin: random.random(),
            order,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn first(seed: u64, count: usize) -> Vec<ChaosFault> {
        faults(seed, ChaosKind::all()).take(count).collect()
    }

    #[test]
    fn a_seed_is_a_sequence_of_rounds_with_every_kind() {
        assert_eq!(first(7, 50), first(7, 50));
        assert_ne!(first(7, 50), first(8, 50));
        for round in first(7, 3 * ChaosKind::all().len()).chunks(ChaosKind::all().len()) {
            let kinds: BTreeSet<_> = round.iter().map(|fault| fault.kind).collect();
            assert_eq!(kinds.len(), ChaosKind::all().len());
        }
    }

    #[test]
    fn cuts_reach_every_split_of_five_nodes() {
        let cuts = faults(1, &[ChaosKind::CutPrimary, ChaosKind::CutOthers]).take(500);
        let mut sides = BTreeSet::new();
        for cut in cuts {
            let side: BTreeSet<_> = cut.victims("n2").into_iter().collect();
            assert_eq!(side.contains("n2"), cut.kind == ChaosKind::CutPrimary);
            sides.insert(side);
        }
        assert_eq!(sides.len(), 5 + 10);
    }

    #[test]
    fn names_are_those_of_the_command_line() {
        for kind in ChaosKind::all() {
            assert_eq!(ChaosKind::from_str(kind.name(), false), Ok(*kind));
        }
    }
}
