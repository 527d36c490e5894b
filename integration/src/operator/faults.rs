//! The steps that are faults, and their ends.

use super::sessions::{StepOutcome, StepResult};
use super::{ClusterPair, STEP_LIMIT};
use crate::regions::RegionPair;
use crate::regions::RegionSide::{self, East, West};
use crate::{AdminClient, nemesis, wait};
use anyhow::ensure;
use quorate_operator::{OperatorAction, OperatorStep};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::time::{Duration, Instant};

/// An idle database writes to its archive once a minute, and only then notices that the store fails.
const STORE_NOTICE_LIMIT: Duration = Duration::from_secs(120);

#[derive(Default)]
pub struct ActiveFaults {
    is_cut: bool,
    lost: Option<RegionSide>,
    /// Since when each store fails.
    failing_stores: [Option<Instant>; 2],
}

impl ActiveFaults {
    pub fn are_regions_connected(&self) -> bool {
        !self.is_cut && self.lost.is_none()
    }

    pub fn is_lost(&self, side: RegionSide) -> bool {
        self.lost == Some(side)
    }

    pub fn store_fails(&self, side: RegionSide) -> bool {
        self.failing_stores[side as usize].is_some()
    }

    pub fn store_has_just_failed(&self, side: RegionSide) -> bool {
        self.failing_stores[side as usize].is_some_and(|since| since.elapsed() < STORE_NOTICE_LIMIT)
    }

    pub fn any_store_fails(&self) -> bool {
        self.failing_stores.iter().any(Option::is_some)
    }

    pub fn running_regions(&self) -> Vec<RegionSide> {
        [East, West].into_iter().filter(|side| !self.is_lost(*side)).collect()
    }
}

impl ClusterPair {
    pub(super) async fn inflict(&mut self, side: RegionSide, step: &OperatorStep) -> StepResult {
        match step.action {
            OperatorAction::LoseNode => self.lose_node(side, step.serial as usize).await?,
            OperatorAction::CutLink => {
                self.regions.set_cut(true).await?;
                self.faults.is_cut = true;
            }
            OperatorAction::LoseRegion if self.faults.lost.is_some() => {
                return Err(StepOutcome::skipped("one region is left"));
            }
            OperatorAction::LoseRegion => {
                self.regions.lose(side).await?;
                self.faults.lost = Some(side);
            }
            OperatorAction::Reconnect => self.reconnect().await?,
            OperatorAction::FailStore => self.set_store_failing(side, true)?,
            OperatorAction::RepairStore => self.set_store_failing(side, false)?,
            _ => return Err(StepOutcome::skipped("clusters have no such fault")),
        }
        Ok(())
    }

    /// The node returns when its primaries have moved.
    async fn lose_node(&mut self, side: RegionSide, number: usize) -> anyhow::Result<()> {
        let cluster = self.regions.cluster_mut(side);
        let victim = cluster.nodes()[number % cluster.nodes().len()].name.clone();
        nemesis::kill_node(cluster, &victim)?;
        let others = cluster.others(&victim);
        wait::until(&format!("the primaries leave {victim}"), STEP_LIMIT, async || {
            let mut databases = AdminClient::open(&others).await?.databases().await?;
            databases.retain(|of| of.phase == "stable" && of.open && of.primary.as_ref() == Some(&victim));
            Ok(if databases.is_empty() { Ok(()) } else { Err(databases) })
        })
        .await?;
        cluster.start_node(&victim).await
    }

    pub(super) async fn reconnect(&mut self) -> anyhow::Result<()> {
        if std::mem::take(&mut self.faults.is_cut) {
            self.regions.set_cut(false).await?;
        }
        match self.faults.lost.take() {
            Some(side) => self.regions.bring_back(side).await,
            None => Ok(()),
        }
    }

    /// A file takes the place of the folder that has the archives, so that every request fails.
    pub(super) fn set_store_failing(&mut self, side: RegionSide, fails: bool) -> anyhow::Result<()> {
        let demo = self.regions.cluster(side).demo_dir();
        let folder = demo.join("archive/databases");
        let other = demo.join("swapped-archives");
        if self.faults.store_fails(side) != fails {
            if fails {
                std::fs::write(&other, "")?;
            }
            renameat_with(CWD, &folder, CWD, &other, RenameFlags::EXCHANGE)?;
            self.faults.failing_stores[side as usize] = fails.then(Instant::now);
        }
        ensure!(folder.is_file() == fails, "the store has not changed");
        Ok(())
    }
}
