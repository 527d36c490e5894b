//! Two regions as real partition maps. Nodes, stores and the link are modelled, and a database is a set of numbers.

mod checks;
mod link;
mod recovery;
mod region;
mod region_statements;
mod restores;
mod statements;

use crate::counts::StatementCounts;
use crate::failure::{OperatorCheck, OperatorFailure};
use crate::steps::{OperatorStep, StepSite, setup};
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
    pub fn new(behaviour: Behaviour) -> Result<PurePair, OperatorFailure> {
        let mut pair = PurePair {
            regions: [PureRegion::new(0, behaviour)?, PureRegion::new(1, behaviour)?],
            link: PureLink::default(),
            raced_names: BTreeSet::new(),
            transcript: Vec::new(),
        };
        setup().iter().try_for_each(|step| pair.insist(0, step))?;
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
