//! The steps that change a server's owner: switches and forced failovers.

use super::ClusterPair;
use super::expected::{ExpectedCopy, ExpectedDatabase, ExpectedSettings};
use super::sessions::{StepOutcome, StepResult};
use super::view::{FullName, ListedDatabase, full_name, is_drawn};
use crate::regions::{RegionSide, has, whole_until};
use anyhow::Context;
use quorate_operator::{OperatorCheck, OperatorStep};
use std::collections::{BTreeMap, BTreeSet};
use std::time::UNIX_EPOCH;

impl ClusterPair {
    /// Once the check has said ready, the switch must work.
    pub(super) async fn switch(&mut self, side: RegionSide, step: &OperatorStep) -> StepResult {
        let statement = step.text("");
        let check = self.send_as_operator(side, &format!("{statement} CHECK")).await?;
        let is_ready = check.rows.iter().any(|row| has(row, &[("result", "ready")]));
        let names = Vec::from_iter(self.view(side).copied_names(&step.server).into_iter().cloned());
        match self.send_as_operator(side, &statement).await {
            Err(StepOutcome::Refused(refusal)) if is_ready => {
                OperatorCheck::SwitchWorks.fail(refusal.text)?
            }
            sent => drop(sent?),
        }
        self.expected[side].followed.insert(step.server.clone());
        for name in names {
            let Some(id) = self.expected[side].served.remove(&name) else { continue };
            let former = self.expected[side].databases[&id].clone();
            let copy = self.expected[side.other()].copies.remove(&name).context("a switch without a copy")?;
            let mut settings = copy.database.settings;
            settings.take_limits_of(&former.settings);
            self.expect_new(side.other(), name.clone(), ExpectedDatabase { settings, ..former.clone() })
                .await?;
            let origin = self.expected[side.other()].served[&name].clone();
            self.expected[side].copies.insert(name, ExpectedCopy { id, origin, database: former });
        }
        Ok(())
    }

    pub(super) async fn force(&mut self, side: RegionSide, step: &OperatorStep) -> StepResult {
        let followed = self.view(side).follows(&step.server);
        let listed = self.view(side).databases.iter();
        let promises = BTreeMap::from_iter(listed.map(|(name, of)| (name.clone(), of.whole_until())));
        let reply = self.send_as_operator(side, &step.text("")).await?;
        // A former owner that was closed opens its own databases.
        if !followed {
            return Ok(());
        }
        self.expected[side].followed.remove(&step.server);
        self.expected[side.other()].failed_over.insert(step.server.clone());
        self.read_views().await?;
        let served = Vec::from_iter(self.view(side).served().map(|(name, id)| (name.clone(), id.clone())));
        for (name, id) in served {
            let former =
                self.expected[side].served.iter().find(|(former, known)| **known == id && **former != name);
            let Some(former) = former.map(|(former, _)| former.clone()) else { continue };
            OperatorCheck::Name
                .require(reply.warns_of(&name.1), || format!("{former:?} is renamed in silence"))?;
            self.expected[side].served.remove(&former);
            self.expected[side].served.insert(name, id);
        }
        let copies = self.expected[side].copies.keys().filter(|name| name.0 == step.server);
        let mut unannounced = BTreeSet::from_iter(copies.cloned());
        for row in &reply.rows {
            let name = full_name(&step.server, &row.text("database")?);
            unannounced.remove(&name);
            if !has(row, &[("state", "lost")]) && is_drawn(&name) {
                let mut expected = self.expected_of_copy(side, &name);
                let promised = whole_until(row).max(promises.get(&name).copied().flatten());
                expected.rows.whole_until(promised.unwrap_or(UNIX_EPOCH));
                self.expect_new(side, name, expected).await?;
            }
        }
        self.expected[side].copies.retain(|name, _| name.0 != step.server);
        Ok(OperatorCheck::LossIsAnnounced
            .require(unannounced.is_empty(), || format!("it is silent about {unannounced:?}"))?)
    }

    /// The copy with the rows that its owner has committed by now, and the settings that have arrived.
    pub(super) fn expected_of_copy(&self, side: RegionSide, name: &FullName) -> ExpectedDatabase {
        let Some(copy) = self.expected[side].copies.get(name) else { return ExpectedDatabase::unknown() };
        let rows = self.expected[side.other()].databases[&copy.origin].rows.clone();
        ExpectedDatabase { rows, ..copy.database.clone() }
    }

    /// A drill has what `SHOW GEO` has promised for its copy.
    pub(super) fn expected_drill(&self, side: RegionSide, name: &FullName) -> ExpectedDatabase {
        let mut expected = self.expected_of_copy(side, name);
        let promised = self.view(side).databases.get(name).and_then(ListedDatabase::whole_until);
        expected.rows.whole_until(promised.unwrap_or(UNIX_EPOCH));
        ExpectedDatabase { settings: ExpectedSettings::default(), ..expected }
    }
}
