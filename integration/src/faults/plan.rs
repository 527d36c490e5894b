//! Derives the kinds, order and durations of faults from a seed, so that a run can be repeated.

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// Only a power cut hits a majority of the nodes. No kind destroys a majority of the replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClusterFaultKind {
    KillPrimaryPostmaster,
    KillSecondaryPostmaster,
    KillPrimaryNode,
    KillSecondaryNode,
    KillLeaderNode,
    RestartNode,
    PausePrimaryNode,
    PauseSecondaryNode,
    PausePostmaster,
    PauseWalreceiver,
    CutPrimaryNode,
    CutSecondaryNode,
    CutPair,
    CutOneWay,
    Switchover,
    Move,
    FailoverWithoutCoordinator,
    SwitchoverWithoutCoordinator,
    TwoAtOnce,
    /// The disk of a voter of the map is replaced by an empty one.
    LoseVoterDisk,
    FillDisk,
    /// A secondary restarts during a transaction with a thousand savepoints, which stays open over the next faults.
    Savepoints,
    ChangeSettings,
    RollingRestart,
    PowerCut,
    /// In a table's file on any one replica, like the next two.
    FlipBit,
    ShortenFile,
    DeleteFile,
}

impl ClusterFaultKind {
    pub const ALL: [ClusterFaultKind; 28] = [
        ClusterFaultKind::KillPrimaryPostmaster,
        ClusterFaultKind::KillSecondaryPostmaster,
        ClusterFaultKind::KillPrimaryNode,
        ClusterFaultKind::KillSecondaryNode,
        ClusterFaultKind::KillLeaderNode,
        ClusterFaultKind::RestartNode,
        ClusterFaultKind::PausePrimaryNode,
        ClusterFaultKind::PauseSecondaryNode,
        ClusterFaultKind::PausePostmaster,
        ClusterFaultKind::PauseWalreceiver,
        ClusterFaultKind::CutPrimaryNode,
        ClusterFaultKind::CutSecondaryNode,
        ClusterFaultKind::CutPair,
        ClusterFaultKind::CutOneWay,
        ClusterFaultKind::Switchover,
        ClusterFaultKind::Move,
        ClusterFaultKind::FailoverWithoutCoordinator,
        ClusterFaultKind::SwitchoverWithoutCoordinator,
        ClusterFaultKind::TwoAtOnce,
        ClusterFaultKind::LoseVoterDisk,
        ClusterFaultKind::FillDisk,
        ClusterFaultKind::Savepoints,
        ClusterFaultKind::ChangeSettings,
        ClusterFaultKind::RollingRestart,
        ClusterFaultKind::PowerCut,
        ClusterFaultKind::FlipBit,
        ClusterFaultKind::ShortenFile,
        ClusterFaultKind::DeleteFile,
    ];

    pub fn damages_a_file(self) -> bool {
        matches!(
            self,
            ClusterFaultKind::FlipBit | ClusterFaultKind::ShortenFile | ClusterFaultKind::DeleteFile
        )
    }

    /// Whether it takes too long for the single pass of every test run.
    pub fn is_slow(self) -> bool {
        matches!(
            self,
            ClusterFaultKind::Savepoints
                | ClusterFaultKind::ChangeSettings
                | ClusterFaultKind::RollingRestart
                | ClusterFaultKind::PowerCut
        )
    }

    pub fn name(self) -> &'static str {
        match self {
            ClusterFaultKind::KillPrimaryPostmaster => "kill-primary-postmaster",
            ClusterFaultKind::KillSecondaryPostmaster => "kill-secondary-postmaster",
            ClusterFaultKind::KillPrimaryNode => "kill-primary-node",
            ClusterFaultKind::KillSecondaryNode => "kill-secondary-node",
            ClusterFaultKind::KillLeaderNode => "kill-leader-node",
            ClusterFaultKind::RestartNode => "restart-node",
            ClusterFaultKind::PausePrimaryNode => "pause-primary-node",
            ClusterFaultKind::PauseSecondaryNode => "pause-secondary-node",
            ClusterFaultKind::PausePostmaster => "pause-postmaster",
            ClusterFaultKind::PauseWalreceiver => "pause-walreceiver",
            ClusterFaultKind::CutPrimaryNode => "cut-primary-node",
            ClusterFaultKind::CutSecondaryNode => "cut-secondary-node",
            ClusterFaultKind::CutPair => "cut-pair",
            ClusterFaultKind::CutOneWay => "cut-one-way",
            ClusterFaultKind::Switchover => "switchover",
            ClusterFaultKind::Move => "move",
            ClusterFaultKind::FailoverWithoutCoordinator => "failover-without-coordinator",
            ClusterFaultKind::SwitchoverWithoutCoordinator => "switchover-without-coordinator",
            ClusterFaultKind::TwoAtOnce => "two-at-once",
            ClusterFaultKind::LoseVoterDisk => "lose-voter-disk",
            ClusterFaultKind::FillDisk => "fill-disk",
            ClusterFaultKind::Savepoints => "savepoints",
            ClusterFaultKind::ChangeSettings => "change-settings",
            ClusterFaultKind::RollingRestart => "rolling-restart",
            ClusterFaultKind::PowerCut => "power-cut",
            ClusterFaultKind::FlipBit => "flip-bit",
            ClusterFaultKind::ShortenFile => "shorten-file",
            ClusterFaultKind::DeleteFile => "delete-file",
        }
    }
}

impl fmt::Display for ClusterFaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for ClusterFaultKind {
    type Err = String;

    fn from_str(name: &str) -> Result<ClusterFaultKind, String> {
        ClusterFaultKind::ALL.into_iter().find(|k| k.name() == name).ok_or_else(|| {
            let names: Vec<&str> = ClusterFaultKind::ALL.iter().map(|k| k.name()).collect();
            format!("no such kind of fault; there are {}", names.join(", "))
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterFault {
    pub kind: ClusterFaultKind,
    /// How long the fault lasts.
    pub hold: Duration,
    /// The time between the parts of a double fault.
    pub delay: Duration,
    /// Which of several possible victims, taken modulo their number.
    pub pick: usize,
}

impl ClusterFault {
    /// Whether a transaction with many savepoints is opened first.
    pub fn opens_savepoints(&self) -> bool {
        self.kind == ClusterFaultKind::Savepoints || self.kind.is_slow() && self.pick.is_multiple_of(2)
    }
}

const SHORTEST_HOLD: f64 = 0.2;
const LONGEST_HOLD: f64 = 10.0;
/// For the single pass in the test suite.
const LONGEST_BRIEF_HOLD: f64 = 1.5;
/// Longer than the demo's `replace_after`, so that replicas are rebuilt.
const REPLACED_HOLD: Duration = Duration::from_secs(18);
const REPLACED_SHARE: f64 = 0.2;
const LONGEST_DELAY_MS: u64 = 300;

/// `count` faults of these kinds.
pub fn random(seed: u64, count: usize, kinds: &[ClusterFaultKind]) -> Vec<ClusterFault> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut faults = Vec::new();
    while faults.len() < count && !kinds.is_empty() {
        let kind = kinds[random.random_range(0..kinds.len())];
        let mut fault = fault(&mut random, kind, LONGEST_HOLD);
        let may_last = matches!(
            kind,
            ClusterFaultKind::KillPrimaryNode
                | ClusterFaultKind::KillSecondaryNode
                | ClusterFaultKind::KillLeaderNode
                | ClusterFaultKind::FillDisk
        );
        if random.random_bool(REPLACED_SHARE) && may_last {
            fault.hold = REPLACED_HOLD;
        }
        faults.push(fault);
    }
    faults
}

/// One brief fault of each kind, in random order.
pub fn each_once(seed: u64, kinds: &[ClusterFaultKind]) -> Vec<ClusterFault> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut kinds = kinds.to_vec();
    kinds.shuffle(&mut random);
    kinds.into_iter().map(|kind| fault(&mut random, kind, LONGEST_BRIEF_HOLD)).collect()
}

fn fault(random: &mut StdRng, kind: ClusterFaultKind, longest: f64) -> ClusterFault {
    // Log-uniform, because most races are over within a second.
    let hold = SHORTEST_HOLD * (longest / SHORTEST_HOLD).powf(random.random_range(0.0..1.0));
    ClusterFault {
        kind,
        hold: Duration::from_millis((hold * 1000.0) as u64),
        delay: Duration::from_millis(random.random_range(0..LONGEST_DELAY_MS)),
        pick: random.random_range(0..12),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_is_a_sequence() {
        assert_eq!(random(7, 50, &ClusterFaultKind::ALL), random(7, 50, &ClusterFaultKind::ALL));
        assert_ne!(random(7, 50, &ClusterFaultKind::ALL), random(8, 50, &ClusterFaultKind::ALL));
        assert_eq!(random(7, 50, &ClusterFaultKind::ALL)[..20], random(7, 20, &ClusterFaultKind::ALL)[..]);
        assert!(random(7, 9, &[ClusterFaultKind::Move]).iter().all(|f| f.kind == ClusterFaultKind::Move));
        assert_eq!(each_once(3, &ClusterFaultKind::ALL), each_once(3, &ClusterFaultKind::ALL));
    }

    #[test]
    fn one_pass_has_every_kind_and_holds_within_bounds() {
        let mut kinds: Vec<ClusterFaultKind> =
            each_once(1, &ClusterFaultKind::ALL).iter().map(|f| f.kind).collect();
        kinds.sort();
        assert_eq!(kinds, ClusterFaultKind::ALL);
        for fault in random(2, 500, &ClusterFaultKind::ALL) {
            assert!(fault.hold >= Duration::from_millis(199) && fault.hold <= REPLACED_HOLD, "{fault:?}");
        }
    }

    #[test]
    fn names_are_read_back() {
        for kind in ClusterFaultKind::ALL {
            assert_eq!(kind.name().parse(), Ok(kind));
        }
        assert!("nothing".parse::<ClusterFaultKind>().is_err());
    }
}
