//! The end of each sequence: the faults end, and the operator does what the status advises.

use super::{OperatorCheck, OperatorFailure, PurePair};
use crate::steps::OperatorAction::{
    CreateTier, Drop, Insert, Reconnect, Rename, RepairStore, ResetServerCpuMax,
};
use crate::steps::OperatorStep;
use quorate_model::violations::{MapViolation, ViolationKind};

const MAX_REPAIRS: u32 = 30;
/// Above the serial of every drawn step.
const LAST_ROW: u32 = u32::MAX;

impl PurePair {
    pub fn recover(&mut self) -> Result<(), OperatorFailure> {
        // Release 0.9 has no such advice.
        if !self.regions[0].is_current() {
            return Ok(());
        }
        self.follow_advice()?;
        self.check()?;
        for side in 0..2 {
            let region = &self.regions[side];
            let step = |action, database: &quorate_model::Database| OperatorStep {
                serial: LAST_ROW,
                ..OperatorStep::new(action, &region.map.servers[&database.server].name, &database.name)
            };
            // An unfinished upgrade keeps its memory until it is aborted.
            let (upgrades, others): (Vec<_>, Vec<_>) =
                region.serving().partition(|of| region.map.is_importing(of.id));
            let aborts = upgrades.into_iter().map(|database| step(Drop, database));
            for step in
                Vec::from_iter(aborts.chain(others.into_iter().map(|database| step(Insert, database))))
            {
                self.insist(side, &step)?;
                self.check()?;
            }
        }
        Ok(())
    }

    /// Returns how many violations were repaired.
    pub fn follow_advice(&mut self) -> Result<u32, OperatorFailure> {
        if !self.is_connected() || self.link.delays_wal {
            self.insist(0, &OperatorStep::new(Reconnect, "", ""))?;
        }
        for side in 0..2 {
            if self.regions[side].store_fails {
                self.insist(side, &OperatorStep::new(RepairStore, "", ""))?;
            }
        }
        for repairs in 0..MAX_REPAIRS {
            let advice = |side: usize| {
                let violations = self.regions[side].map.violations();
                violations.iter().find_map(|violation| self.advice(side, violation, repairs))
            };
            let Some((side, step)) = advice(0).or_else(|| advice(1)) else {
                return self.check_healthy().map(|()| repairs);
            };
            self.insist(side, &step)?;
        }
        OperatorCheck::Recovery.fail("the advice does not remove the violations")
    }

    /// The region and the step. `None` if the other region gives the advice.
    fn advice(&self, side: usize, violation: &MapViolation, number: u32) -> Option<(usize, OperatorStep)> {
        let map = &self.regions[side].map;
        let name = violation.database.as_deref().unwrap_or_default();
        let step = |action| OperatorStep::new(action, &violation.server, name);
        let is_follower = map.follows_region(map.server_named(&violation.server)?.id);
        match &violation.kind {
            ViolationKind::MissingTier { tier } => {
                Some((side, OperatorStep { tier: tier.clone(), ..step(CreateTier) }))
            }
            ViolationKind::ContradictoryLimits { .. } => {
                Some((if is_follower { 1 - side } else { side }, step(ResetServerCpuMax)))
            }
            ViolationKind::NameInBothRegions { .. } | ViolationKind::InterimName => {
                Some((side, OperatorStep { other: format!("renamed{number}"), ..step(Rename) }))
            }
            ViolationKind::Reported { .. } => None,
        }
    }

    fn check_healthy(&self) -> Result<(), OperatorFailure> {
        for region in &self.regions {
            let violations = region.map.violations();
            OperatorCheck::Recovery
                .require(violations.is_empty(), || format!("{} keeps {violations:?}", region.name))?;
            for (server, geo) in region.map.geo_servers() {
                let is_sound =
                    geo.ownership.may_serve() && !geo.is_ending || geo.follows() && geo.trouble.is_none();
                OperatorCheck::Recovery
                    .require(is_sound, || format!("in {}, {} is {geo:?}", region.name, server.name))?;
            }
        }
        Ok(())
    }

    /// Both regions get the current release.
    #[cfg(test)]
    pub fn upgrade(&mut self) -> Result<(), OperatorFailure> {
        use quorate_model::regions::news::GeoCommand;
        for region in &mut self.regions {
            // Release 0.9 could leave a switch waiting for memory.
            let draining = Vec::from_iter(
                region.map.geo_servers().filter(|(_, geo)| geo.is_draining()).map(|(of, _)| of.id),
            );
            for server in draining {
                let coordinator = super::region::LEADER;
                let cancel =
                    GeoCommand::Cancel { server, why: String::new(), coordinator, now_ms: region.now_ms };
                region.apply(quorate_model::Command::Geo(cancel))?;
            }
            region.behaviour = super::Behaviour::Current;
            region.register_nodes()?;
        }
        self.link.forget();
        self.settle()
    }
}
