//! The four measures in which nodes should be even, and how uneven they are.

use super::{DatabaseEntry, Layout, NodeEntry};
use quorate_model::{ServerId, StepAction, StepReason};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measure {
    Primaries,
    /// Thousandths of a processor: what a database uses or is promised, whichever is more.
    Cpu,
    Copies,
    /// Bytes of data.
    Data,
}

impl Measure {
    pub const ALL: [Measure; 4] = [Measure::Primaries, Measure::Cpu, Measure::Copies, Measure::Data];

    pub fn name(self) -> &'static str {
        ["primaries", "cpu", "copies", "data"][self as usize]
    }

    pub(crate) fn reason(self) -> StepReason {
        [StepReason::Primaries, StepReason::Cpu, StepReason::Copies, StepReason::Disk][self as usize]
    }
}

/// An amount of each [`Measure`].
pub(crate) type Amounts = [i64; 4];

impl DatabaseEntry {
    pub fn load(&self, is_primary: bool) -> Amounts {
        let is_primary = is_primary && !self.is_following;
        // A secondary only replays.
        let cpu = if is_primary { self.millicores } else { self.millicores / 4 };
        [is_primary.into(), cpu as i64, 1, self.bytes as i64]
    }

    /// What a step takes from one node to the other.
    pub fn shift(&self, action: StepAction) -> Amounts {
        let (primary, secondary) = (self.load(true), self.load(false));
        match action {
            StepAction::Swap => std::array::from_fn(|m| primary[m] - secondary[m]),
            StepAction::Move => secondary,
        }
    }
}

pub(crate) fn add(load: &mut Amounts, amount: Amounts, sign: i64) {
    for (sum, amount) in load.iter_mut().zip(amount) {
        *sum += sign * amount;
    }
}

/// Each node's load beside its even share. Only open nodes have a share.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scales {
    pub loads: Vec<Amounts>,
    pub shares: Vec<[f64; 4]>,
    /// The distance from its share at which a node is out of balance.
    pub tolerances: Vec<[f64; 4]>,
}

impl Scales {
    /// Of all databases, or of one server's. These are spread as evenly as their number allows.
    pub fn of(layout: &Layout<'_>, server: Option<ServerId>) -> Scales {
        let mut loads = vec![Amounts::default(); layout.nodes.len()];
        for database in layout.databases.iter().filter(|d| server.is_none_or(|server| d.server == server)) {
            for (position, node) in database.nodes.iter().enumerate() {
                add(&mut loads[*node], database.load(position == 0), 1);
            }
        }
        let open = || layout.nodes.iter().zip(&loads).filter(|(node, _)| node.is_open());
        let size = |node: &NodeEntry, m: usize| [1, node.millicores, 1, node.disk_bytes][m] as f64;
        let is_known: [bool; 4] = std::array::from_fn(|m| open().all(|(node, _)| size(node, m) > 0.0));
        let weight = |node: &NodeEntry, m: usize| if is_known[m] { size(node, m) } else { 1.0 };
        let density: [f64; 4] = std::array::from_fn(|m| {
            let total: i64 = open().map(|(_, load)| load[m]).sum();
            total as f64 / open().map(|(node, _)| weight(node, m)).sum::<f64>().max(1.0)
        });
        let settings = layout.settings;
        let count = if server.is_some() { 1.0 } else { f64::from(settings.balance_count) };
        let share = |node: &NodeEntry| std::array::from_fn(|m| density[m] * weight(node, m));
        let shares: Vec<[f64; 4]> = layout.nodes.iter().map(share).collect();
        let tolerance = |(node, share): (&NodeEntry, &[f64; 4])| {
            // A machine that is nearly idle or empty is not worth a step, however its neighbours compare.
            let data = if node.disk_bytes > 0 { size(node, 3) / 20.0 } else { 1e9 };
            let floor = [count, (size(node, 1) / 10.0).max(250.0), count, data];
            std::array::from_fn(|m| {
                let percent =
                    if m == 0 { settings.balance_primaries_percent } else { settings.balance_load_percent };
                (share[m] * f64::from(percent) / 100.0).max(floor[m])
            })
        };
        let tolerances = layout.nodes.iter().zip(&shares).map(tolerance).collect();
        Scales { loads, shares, tolerances }
    }

    /// The distance from the share, in tolerances: 1 or more is too much, -1 or less too little.
    pub fn deviation(&self, node: usize, measure: Measure) -> f64 {
        self.surplus(node, measure) / self.tolerances[node][measure as usize]
    }

    /// How much more than its share the node has.
    pub fn surplus(&self, node: usize, measure: Measure) -> f64 {
        self.loads[node][measure as usize] as f64 - self.shares[node][measure as usize]
    }

    /// The deviations of both nodes before and after `amount` goes from one to the other.
    fn outcome(&self, from: usize, to: usize, amount: Amounts, measure: Measure) -> [(f64, f64); 2] {
        let m = measure as usize;
        [(from, -1.0), (to, 1.0)].map(|(node, sign)| {
            let before = self.deviation(node, measure);
            (before, before + sign * amount[m] as f64 / self.tolerances[node][m])
        })
    }

    /// By how much a step lowers the sum of the squared deviations.
    pub fn gain(&self, from: usize, to: usize, amount: Amounts, measure: Measure) -> f64 {
        self.outcome(from, to, amount, measure)
            .iter()
            .map(|(before, after)| before * before - after * after)
            .sum()
    }

    /// Whether a step takes a node out of balance, or further out.
    pub fn upsets(&self, from: usize, to: usize, amount: Amounts) -> bool {
        let mut outcomes =
            Measure::ALL.into_iter().flat_map(|measure| self.outcome(from, to, amount, measure));
        outcomes.any(|(before, after)| after.abs() >= 1.0 && after.abs() > before.abs())
    }

    pub fn shift(&mut self, from: usize, to: usize, amount: Amounts) {
        add(&mut self.loads[from], amount, -1);
        add(&mut self.loads[to], amount, 1);
    }

    /// How busy a node is in these measures, for comparing it with others.
    pub fn burden(&self, node: usize, measures: &[Measure]) -> f64 {
        measures
            .iter()
            .map(|m| self.loads[node][*m as usize] as f64 / self.tolerances[node][*m as usize])
            .sum()
    }
}
