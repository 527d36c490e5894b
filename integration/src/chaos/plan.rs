//! Derives the faults of a chaos run from a seed.

use crate::containers::NODES;
use crate::partial_faults::PartialFault;
use clap::ValueEnum;
use rand::rngs::StdRng;
use rand::seq::{IteratorRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use std::ops::RangeInclusive;
use std::time::Duration;

const SHORTEST_HOLD_S: f64 = 0.3;
/// Longer than an unhealthy voter stays in its database's configuration.
const LONGEST_HOLD_S: f64 = 6.0;
/// Added for faults that only hinder a node, since those take time to tell.
const HINDRANCE: Duration = Duration::from_secs(2);
const FULL_STRENGTH: u32 = 1000;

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
    /// The disk loses what was not flushed.
    PowerPrimary,
    PowerOther,
    PowerAll,
    /// Of the primary's node, or of all others.
    SlowDisk,
    Delay,
    Loss,
    /// A node hears no other, but is heard.
    CutInbound,
    /// A node is not heard, but hears the others.
    CutOutbound,
    ClockAhead,
    ClockBehind,
    /// One of the partial faults of a link.
    PartialLink,
    /// The primary's disk hangs, stalls or is full.
    PartialDisk,
    /// One of the partial faults of PostgreSQL, on the primary's node.
    PartialPostgres,
    TwoAtOnce,
    DuringDrain,
    DuringRestore,
    /// Of the daemons.
    DuringUpgrade,
    /// Of a database.
    DuringMajorUpgrade,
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
            ChaosKind::PowerPrimary => "power-primary",
            ChaosKind::PowerOther => "power-other",
            ChaosKind::PowerAll => "power-all",
            ChaosKind::SlowDisk => "slow-disk",
            ChaosKind::Delay => "delay",
            ChaosKind::Loss => "loss",
            ChaosKind::CutInbound => "cut-inbound",
            ChaosKind::CutOutbound => "cut-outbound",
            ChaosKind::ClockAhead => "clock-ahead",
            ChaosKind::ClockBehind => "clock-behind",
            ChaosKind::PartialLink => "partial-link",
            ChaosKind::PartialDisk => "partial-disk",
            ChaosKind::PartialPostgres => "partial-postgres",
            ChaosKind::TwoAtOnce => "two-at-once",
            ChaosKind::DuringDrain => "during-drain",
            ChaosKind::DuringRestore => "during-restore",
            ChaosKind::DuringUpgrade => "during-upgrade",
            ChaosKind::DuringMajorUpgrade => "during-major-upgrade",
        }
    }

    /// None for the kinds that cannot be a part of another.
    fn layer(self) -> Option<FaultLayer> {
        use ChaosKind::*;
        match self {
            ClockAhead | ClockBehind => Some(FaultLayer::Clock),
            SlowDisk => Some(FaultLayer::Disk),
            CutPrimary | CutOthers | CutInbound | CutOutbound | Delay | Loss => Some(FaultLayer::Network),
            KillPrimary | KillOther | KillAll | PausePrimary | PauseOther | PowerPrimary | PowerOther
            | PowerAll => Some(FaultLayer::Machine),
            RestartPrimary | RestartOther | Recreate | EmptyVolume | TwoAtOnce | DuringDrain
            | DuringRestore | DuringUpgrade | DuringMajorUpgrade | PartialLink | PartialDisk
            | PartialPostgres => None,
        }
    }

    /// Whether `second` can still be verified while this lasts.
    fn may_precede(self, second: ChaosKind) -> bool {
        use ChaosKind::*;
        let is_primary = |kind| matches!(kind, KillPrimary | PausePrimary | PowerPrimary);
        let is_other = |kind| matches!(kind, KillOther | PauseOther | PowerOther);
        self.layer().is_some() && self.layer() < second.layer()
            || is_primary(self) && is_other(second)
            || is_other(self) && is_primary(second)
    }
}

/// A fault hides the effects of those of earlier layers: a node that is cut off has nothing to flush.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum FaultLayer {
    Clock,
    Disk,
    Network,
    Machine,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChaosFault {
    pub kind: ChaosKind,
    /// How long the fault lasts at least.
    pub hold: Duration,
    /// Chooses between a kind's two forms: one node cut off or two, `restart` or `stop`, the primary or another node.
    pub coin: bool,
    /// See [`ChaosFault::within`].
    pub strength: u32,
    /// The order in which nodes become victims.
    pub order: [&'static str; NODES.len()],
    /// The two faults that overlap, or the one that strikes during an operation.
    pub parts: Vec<ChaosFault>,
}

impl ChaosFault {
    /// The nodes that are hit, given where the primary is.
    pub fn victims(&self, primary: &str) -> Vec<&'static str> {
        use ChaosKind::*;
        let (hits_primary, count) = match self.kind {
            KillPrimary | PausePrimary | RestartPrimary | PowerPrimary => (true, 1),
            KillOther | PauseOther | RestartOther | PowerOther => (false, 1),
            // Another node may have no replica.
            PartialDisk | PartialPostgres => (true, 1),
            PartialLink => (self.coin, 1),
            KillAll | PowerAll => (true, NODES.len()),
            Recreate | EmptyVolume | Delay | Loss | CutInbound | CutOutbound | ClockAhead | ClockBehind => {
                (self.coin, 1)
            }
            CutPrimary | CutOthers => (self.kind == CutPrimary, 1 + usize::from(self.coin)),
            // The quorum would hide one slow secondary.
            SlowDisk => (self.coin, if self.coin { 1 } else { NODES.len() - 1 }),
            TwoAtOnce | DuringDrain | DuringRestore | DuringUpgrade | DuringMajorUpgrade => {
                let is_hit = |node: &&str| self.parts.iter().any(|part| part.victims(primary).contains(node));
                return self.order.into_iter().filter(is_hit).collect();
            }
        };
        let mut victims = self.order.to_vec();
        victims.sort_by_key(|node| (*node == primary) != hits_primary);
        victims.truncate(count);
        victims
    }

    /// For a partial kind, the strength chooses among its faults in the catalogue.
    pub fn partial(&self) -> Option<PartialFault> {
        let all = PartialFault::all().iter().copied();
        let faults = Vec::from_iter(all.filter(|fault| kind_of(*fault) == Some(self.kind)));
        let index = (self.strength as usize).checked_rem(faults.len())?;
        Some(faults[index])
    }

    /// The fault's measure, such as a delay. It is log-uniform in the range.
    pub fn within(&self, range: RangeInclusive<u32>) -> u32 {
        let share = f64::from(self.strength) / f64::from(FULL_STRENGTH);
        log_scale(f64::from(*range.start()), f64::from(*range.end()), share).round() as u32
    }

    pub fn millis_within(&self, range: RangeInclusive<u32>) -> Duration {
        Duration::from_millis(self.within(range).into())
    }
}

fn kind_of(fault: PartialFault) -> Option<ChaosKind> {
    use PartialFault::*;
    match fault {
        // The containers' network has no jumbo frames, and the other three have kinds of their own.
        JumboFrames | NoPacketsIn | NoPacketsOut | PacketLoss => None,
        LargePackets | LargePacketsIn | LargePacketsOut | NoInboundTcp | NoOutboundTcp | NoTcp | NoUdp
        | ForgottenConnections | CutPair | FlappingLink | SlowLink => Some(ChaosKind::PartialLink),
        HungDisk | SlowDisk | FullDisk => Some(ChaosKind::PartialDisk),
        PostmasterSigterm | PostmasterStopped | ReplicationStopped | SharedMemoryDeleted
        | UnreadableCatalog => Some(ChaosKind::PartialPostgres),
    }
}

fn log_scale(low: f64, high: f64, share: f64) -> f64 {
    low * (high / low).powf(share)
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
        Some(draw(round.pop()?, &mut random))
    })
}

fn draw(kind: ChaosKind, random: &mut StdRng) -> ChaosFault {
    use ChaosKind::*;
    let all = ChaosKind::all().iter().copied();
    let parts = match kind {
        TwoAtOnce => {
            let pairs = all.clone().flat_map(|first| all.clone().map(move |second| [first, second]));
            pairs.filter(|[first, second]| first.may_precede(*second)).choose(random).map(Vec::from)
        }
        // The proof that an operation was under way needs right clocks, and one that moves replicas may leave a disk idle.
        DuringDrain | DuringRestore | DuringUpgrade | DuringMajorUpgrade => {
            all.filter(|part| part.layer() >= Some(FaultLayer::Network)).choose(random).map(|part| vec![part])
        }
        _ => None,
    };
    let mut order = NODES;
    order.shuffle(random);
    // Log-uniform, because most races are over within a second.
    let hold = Duration::from_secs_f64(log_scale(SHORTEST_HOLD_S, LONGEST_HOLD_S, random.random()));
    let hinders = matches!(
        kind,
        SlowDisk | Delay | Loss | ClockAhead | ClockBehind | PartialLink | PartialDisk | PartialPostgres
    );
    ChaosFault {
        kind,
        hold: if hinders { hold + HINDRANCE } else { hold },
        coin: random.random(),
        strength: random.random_range(0..=FULL_STRENGTH),
        order,
        parts: parts.into_iter().flatten().map(|part| draw(part, random)).collect(),
    }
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
    fn two_at_once_hit_the_same_node_or_different_ones_but_stop_none_twice() {
        let (mut shared, mut kinds) = (BTreeSet::new(), BTreeSet::new());
        for fault in faults(1, &[ChaosKind::TwoAtOnce]).take(500) {
            let [first, second] = &fault.parts[..] else { panic!("{fault:?}") };
            let shares = fault.victims("n2").len() < first.victims("n2").len() + second.victims("n2").len();
            assert!(!shares || first.kind.layer() != Some(FaultLayer::Machine), "{fault:?}");
            shared.insert(shares);
            kinds.extend([first.kind, second.kind]);
        }
        assert_eq!(shared.len(), 2);
        assert!(ChaosKind::all().iter().all(|kind| kinds.contains(kind) == kind.layer().is_some()));
    }

    #[test]
    fn a_measure_spans_its_range() {
        let measure = |strength| ChaosFault { strength, ..first(1, 1).remove(0) }.within(10..=1000);
        assert_eq!([0, FULL_STRENGTH / 2, FULL_STRENGTH].map(measure), [10, 100, 1000]);
    }

    #[test]
    fn names_are_those_of_the_command_line() {
        for kind in ChaosKind::all() {
            assert_eq!(ChaosKind::from_str(kind.name(), false), Ok(*kind));
        }
    }
}
