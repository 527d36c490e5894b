//! Two regions as real partition maps. Nodes, stores and the link are modelled, and a database is a set of numbers.

mod checks;
mod counts;
mod link;
mod recovery;
mod region;
mod region_statements;
mod restores;
mod statements;

pub use counts::StatementCounts;

use crate::steps::{OperatorAction, OperatorStep, SERVERS, StepSite};
use link::PureLink;
use region::PureRegion;
use std::collections::BTreeSet;

const REGIONS: [&str; 2] = ["east", "west"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Behaviour {
    Current,
    /// The nodes have that version, so the map applies its rules. The statements lack the later warnings.
    Release09,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OperatorCheck {
    /// A name has one writer. Only if it was given while the regions were apart, both may report a violation instead.
    OneWriter,
    /// A database has the name that it was last given.
    Name,
    /// A database has every acknowledged row, unless a statement has warned of the loss.
    Rows,
    Password,
    /// Limits and retention are those last set.
    Settings,
    RefusalChangesNothing,
    NoNewViolation,
    /// No statement is refused for a violation that was there before.
    OldViolation,
    ViolationShowsInBoth,
    SwitchWorks,
    RestoreWorks,
    /// Backups have every row, unless the restore or the purge warns.
    BackupsAreComplete,
    UpgradeGoesOn,
    /// A forced failover names each database that it does not open.
    LossIsAnnounced,
    /// The work that a statement begins comes to an end.
    Progress,
    /// The advice of the status removes all violations, and every database then commits.
    Recovery,
}

#[derive(Debug)]
pub struct OperatorFailure {
    pub check: OperatorCheck,
    pub detail: String,
}

impl OperatorCheck {
    fn fail<T>(self, detail: impl ToString) -> Result<T, OperatorFailure> {
        Err(OperatorFailure { check: self, detail: detail.to_string() })
    }

    fn require(self, holds: bool, detail: impl FnOnce() -> String) -> Result<(), OperatorFailure> {
        if holds { Ok(()) } else { self.fail(detail()) }
    }
}

/// Why a step has not succeeded.
enum StepError {
    Refused(String),
    Failed(OperatorFailure),
}

impl From<OperatorFailure> for StepError {
    fn from(failure: OperatorFailure) -> StepError {
        StepError::Failed(failure)
    }
}

type StepResult<T = ()> = Result<T, StepError>;

fn refusal(why: &str) -> StepError {
    StepError::Refused(why.to_owned())
}

fn refuse_unless(holds: bool, why: &str) -> StepResult {
    if holds { Ok(()) } else { Err(refusal(why)) }
}

pub struct PurePair {
    regions: [PureRegion; 2],
    link: PureLink,
    /// The names that steps used while the regions could not hear of each other.
    raced_names: BTreeSet<(String, String)>,
    pub transcript: Vec<String>,
}

impl PurePair {
    /// East owns `shop.a`, `shop.b` and `blog.a`, and west follows.
    pub fn new(behaviour: Behaviour) -> Result<PurePair, OperatorFailure> {
        use OperatorAction::{Create, CreateServer, StartCopies};
        let mut pair = PurePair {
            regions: [PureRegion::new(0, behaviour)?, PureRegion::new(1, behaviour)?],
            link: PureLink::default(),
            raced_names: BTreeSet::new(),
            transcript: Vec::new(),
        };
        for (server, names) in SERVERS.into_iter().zip([&["a", "b"][..], &["a"]]) {
            let creations = names.iter().map(|name| (Create, *name));
            for (action, name) in [(CreateServer, "")].into_iter().chain(creations).chain([(StartCopies, "")])
            {
                pair.insist(0, &OperatorStep { serial: 0, ..OperatorStep::new(action, server, name) })?;
            }
        }
        pair.transcript.clear();
        Ok(pair)
    }

    pub fn run(&mut self, step: &OperatorStep, counts: &mut StatementCounts) -> Result<(), OperatorFailure> {
        let owner = self.owner_of(&step.server);
        let side = if step.site == StepSite::Owner { owner } else { 1 - owner };
        let state = self.regions[side].state_for(step);
        let is_done = self.run_in(side, step)?;
        counts.add(step.action, state, is_done);
        self.check()
    }

    /// Returns whether the step was accepted. Its work has then ended, and its news have crossed the link if they can.
    fn run_in(&mut self, side: usize, step: &OperatorStep) -> Result<bool, OperatorFailure> {
        self.regions.iter_mut().for_each(|region| region.now_ms += 1);
        if !self.is_connected() {
            self.raced_names
                .extend([&step.name, &step.other].map(|name| (step.server.clone(), name.clone())));
        }
        let line = format!("{}: {}", REGIONS[side], step.text(REGIONS[1 - side]));
        let outcome = self.carry_out(side, step);
        self.transcript.push(match &outcome {
            Err(StepError::Refused(why)) => format!("{line}  -- refused: {why}"),
            _ => line,
        });
        if let Err(StepError::Failed(failure)) = outcome {
            return Err(failure);
        }
        self.settle().map(|()| outcome.is_ok())
    }

    fn insist(&mut self, side: usize, step: &OperatorStep) -> Result<(), OperatorFailure> {
        let is_done = self.run_in(side, step)?;
        OperatorCheck::Recovery.require(is_done, || "the last step must not be refused".to_owned())
    }

    /// The region that has the server with the latest claim to it, and otherwise east.
    fn owner_of(&self, server: &str) -> usize {
        let [east, west] = self.regions.each_ref().map(|region| {
            let geo = region.map.geo(region.map.server_named(server)?.id);
            Some(geo.map(|geo| (!geo.follows(), geo.ownership.generation)))
        });
        usize::from(west > east)
    }

    fn is_connected(&self) -> bool {
        !self.link.is_cut && self.regions.iter().all(|region| !region.is_lost)
    }

    /// This region, and the other.
    fn both(&mut self, side: usize) -> (&mut PureRegion, &mut PureRegion) {
        let [east, west] = &mut self.regions;
        if side == 0 { (east, west) } else { (west, east) }
    }
}
