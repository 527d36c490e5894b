//! The random operator on two real clusters. It sends its steps to the admin and client ports, and compares what clients then
//! see with what they may expect.

mod admin_steps;
mod aiming;
mod checks;
mod customer_steps;
mod endurance;
mod expected;
mod faults;
mod readers;
mod recovery;
mod region_steps;
mod sequences;
mod sessions;
mod settling;
mod tenant_steps;
mod view;

pub use endurance::{EndurancePlan, run_endurance};
pub use quorate_operator::StatementCounts;
pub use sequences::{ClusterOperatorPlan, run_sequences};

use crate::regions::RegionSide::{self, East, West};
use crate::regions::{LocalRegions, RegionPair};
use crate::{ClusterOptions, binaries, scratch};
use expected::ExpectedPair;
use faults::ActiveFaults;
use quorate_operator::{OperatorAction, OperatorCheck, OperatorStep};
use sessions::{StepOutcome, StepResult};
use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};
use view::RegionView;

/// For a statement, and for the work that it begins.
const STEP_LIMIT: Duration = Duration::from_secs(180);
const NOTABLE_WAIT: Duration = Duration::from_secs(10);
/// Databases from the admin port get the first, so that they can be upgraded to the second.
const MAJORS: [u32; 2] = [15, 18];

/// An operation that a step has begun and the operator has not waited for yet.
struct PendingOperation {
    side: RegionSide,
    id: String,
}

pub struct ClusterPair {
    pub regions: LocalRegions,
    expected: ExpectedPair,
    /// As last read. That of a lost region is from before the loss.
    views: [RegionView; 2],
    faults: ActiveFaults,
    /// The names that steps used while the regions could not hear of each other.
    raced_names: BTreeSet<(String, String)>,
    pending: Vec<PendingOperation>,
    /// The row that was inserted last.
    last_row: u32,
    /// How many of the checks' reads ran on a secondary.
    secondary_reads: AtomicU64,
    /// Each step with its region and its outcome.
    transcript: Vec<String>,
    shows_steps: bool,
}

impl ClusterPair {
    /// With `is_short_of_memory`, three databases can be awake at a time.
    pub async fn start(is_short_of_memory: bool, shows_steps: bool) -> anyhow::Result<ClusterPair> {
        let pair = ClusterPair::start_with(ClusterOptions::default(), shows_steps).await?;
        for side in [East, West].into_iter().filter(|_| is_short_of_memory) {
            pair.regions.admin(side).await?.rows("ALTER CLUSTER SET awake_memory = '200MB'").await?;
        }
        Ok(pair)
    }

    async fn start_with(options: ClusterOptions, shows_steps: bool) -> anyhow::Result<ClusterPair> {
        let options = ClusterOptions {
            pg_bin: Some(binaries::postgres_major(MAJORS[1])?),
            environment: vec![("QUORATE_DEMO_NO_DATABASE", "true".to_owned())],
            ..options.patient()
        };
        let regions = LocalRegions::start(scratch::for_tests(), options).await?;
        for side in [East, West] {
            let admin = regions.admin(side).await?;
            admin.rows("ALTER CLUSTER SET sleep_after = '1 hour'").await?;
            admin.rows("ALTER CLUSTER SET secondary_reads = 'on'").await?;
        }
        Ok(ClusterPair {
            regions,
            expected: ExpectedPair::default(),
            views: Default::default(),
            faults: ActiveFaults::default(),
            raced_names: BTreeSet::new(),
            pending: Vec::new(),
            last_row: 0,
            secondary_reads: AtomicU64::new(0),
            transcript: Vec::new(),
            shows_steps,
        })
    }

    /// Runs the steps with the checks after each, and adds those that are accepted to `accepted`.
    pub async fn run(
        &mut self,
        steps: &[OperatorStep],
        counts: &mut StatementCounts,
        accepted: &mut Vec<OperatorStep>,
    ) -> anyhow::Result<()> {
        for (position, step) in steps.iter().enumerate() {
            let (side, ref step) = self.aim(step);
            let state = self.view(side).state_for(step);
            accepted.push(step.clone());
            let is_done = self.run_in(side, step).await?;
            counts.add(step.action, state, is_done);
            if !is_done {
                accepted.pop();
            }
            self.check_former_passwords(step).await?;
            // The next step then meets a database that is being created or dropped.
            let overlaps = !self.pending.is_empty() && steps.get(position + 1).is_some_and(may_overlap);
            if overlaps {
                self.read_views().await?;
            } else {
                let has_worked = is_done || !self.pending.is_empty();
                let began = Instant::now();
                self.settle().await?;
                self.check(Some(&step.server), has_worked).await?;
                if self.shows_steps && began.elapsed() > NOTABLE_WAIT {
                    eprintln!("{:5.1} s  for its work and the checks", began.elapsed().as_secs_f64());
                }
            }
        }
        Ok(())
    }

    /// Returns whether the step was accepted.
    async fn run_in(&mut self, side: RegionSide, step: &OperatorStep) -> anyhow::Result<bool> {
        if !self.faults.are_regions_connected() {
            self.raced_names
                .extend([&step.name, &step.other].map(|name| (step.server.clone(), name.clone())));
        }
        let text = admin_steps::upgrade_command(step).unwrap_or_else(|| step.text(side.other().name()));
        self.transcript.push(format!("{}: {text}", side.name()));
        let began = Instant::now();
        let before = self.view(side).catalog();
        let was_quiet = self.pending.is_empty();
        let outcome = match tokio::time::timeout(2 * STEP_LIMIT, self.carry_out(side, step)).await {
            Ok(Ok(())) => None,
            Ok(Err(StepOutcome::Refused(refusal))) => Some(refusal),
            Ok(Err(StepOutcome::Failed(error))) => return Err(error),
            Err(_) => OperatorCheck::Progress.fail("the last step does not return")?,
        };
        if let Some(line) = self.transcript.last_mut() {
            line.extend(outcome.iter().map(|refusal| format!("  -- refused: {}", refusal.text)));
            if self.shows_steps {
                eprintln!("{:5.1} s  {line}", began.elapsed().as_secs_f64());
            }
        }
        if outcome.is_some() && was_quiet && !self.faults.is_lost(side) {
            self.read_views().await?;
            let after = self.view(side).catalog();
            OperatorCheck::RefusalChangesNothing.require(before == after, || {
                format!("{:?} differ", Vec::from_iter(before.symmetric_difference(&after)))
            })?;
        }
        Ok(outcome.is_none())
    }

    async fn carry_out(&mut self, side: RegionSide, step: &OperatorStep) -> StepResult {
        use OperatorAction::*;
        if step.action != Reconnect && self.faults.is_lost(side) {
            return Err(StepOutcome::skipped("the region is down"));
        }
        match step.action {
            LoseNode | DelayWal | CutLink | LoseRegion | Reconnect | FailStore | RepairStore => {
                self.inflict(side, step).await
            }
            Insert | Rename | SetOwnPassword | CreateAsTenant | CopyAsTenant | DropAsTenant | CreateRole
            | SetRolePassword | GrantToRole | DropRole => self.run_as_tenant(side, step).await,
            SignUp => self.sign_up(side, step).await,
            Suspend => self.suspend(side, step).await,
            Erase => self.erase(side, step).await,
            CreateCopy => self.create_copy(side, step).await,
            CreateRoleAsOperator | AlterRoleAsOperator | DropRoleAsOperator => {
                self.change_role_as_operator(side, step).await
            }
            Switch => self.switch(side, step).await,
            Force => self.force(side, step).await,
            BeginUpgrade | FinishUpgrade => self.upgrade(side, step).await,
            Undrop | Restore | RestoreInPlace | RestoreDropped | UndoRestore | Drill => {
                self.open_earlier_data(side, step).await
            }
            CreateServer | DropServer | StartCopies | EndCopies | SetServerTier | ResetServerTier
            | SetServerCpuMax | ResetServerCpuMax | SetServerSessions | SetServerPassword | CreateTier
            | AlterTier | DropTier | Create | CreateUncopied | Drop | DropAndPurge | Purge | SetSessions
            | SetTier | ResetTier | SetRetention | SetUnusableParameter | TurnCopiesOff | TurnCopiesOn
            | Sleep | Wake | BackUp | VerifyBackup | CreateRestorePoint | CheckDatabase | MovePrimary
            | SetExpiry => self.run_as_operator(side, step).await,
        }
    }

    fn view(&self, side: RegionSide) -> &RegionView {
        &self.views[side as usize]
    }

    async fn read_views(&mut self) -> anyhow::Result<()> {
        for side in self.faults.running_regions() {
            self.views[side as usize] = RegionView::read(&self.regions.admin(side).await?).await?;
        }
        Ok(())
    }

    /// The region that has the server with the latest claim to it, and otherwise east.
    fn owner_of(&self, server: &str) -> RegionSide {
        let claim = |side| {
            let view: &RegionView = self.view(side);
            view.servers.get(server).map(|pairing| pairing.as_ref().map(|of| (!of.follows(), of.generation)))
        };
        if claim(West) > claim(East) { West } else { East }
    }
}

/// Whether the step's effect is the same if an operation on its database still runs.
fn may_overlap(step: &OperatorStep) -> bool {
    use OperatorAction::*;
    let alters = matches!(step.action, SetSessions | SetTier | ResetTier | SetRetention | SetServerPassword);
    alters || matches!(step.action, Sleep | Wake | BackUp | CreateRestorePoint | CheckDatabase | MovePrimary)
}
