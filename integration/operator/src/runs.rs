//! Runs the sequence of a seed, and shrinks it if it fails.

use crate::counts::StatementCounts;
use crate::failure::OperatorFailure;
use crate::pure::{Behaviour, PurePair};
use crate::steps::{OperatorStep, OperatorTarget, draw};
use std::fmt;

const STEPS: u32 = 40;

#[derive(Debug)]
pub struct FailedSequence {
    pub seed: u64,
    pub failure: OperatorFailure,
    /// Each step with its region and its outcome.
    pub transcript: Vec<String>,
}

impl fmt::Display for FailedSequence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "With seed {}, {}", self.seed, self.failure)?;
        self.transcript.iter().try_for_each(|line| writeln!(f, "  {line}"))
    }
}

pub fn run_seed(seed: u64, behaviour: Behaviour, counts: &mut StatementCounts) -> Result<(), FailedSequence> {
    run(&draw(seed, STEPS, OperatorTarget::Maps), behaviour, counts)
        .map_err(|(failure, transcript)| FailedSequence { seed, failure, transcript })
}

/// Leaves out every step without which the sequence still fails the same check.
pub fn shrink(
    FailedSequence { seed, mut failure, mut transcript }: FailedSequence,
    behaviour: Behaviour,
) -> FailedSequence {
    let mut steps = draw(seed, STEPS, OperatorTarget::Maps);
    let mut has_shrunk = true;
    while std::mem::take(&mut has_shrunk) {
        for position in (0..steps.len()).rev() {
            let mut fewer = steps.clone();
            fewer.remove(position);
            if let Err(found) = run(&fewer, behaviour, &mut StatementCounts::default())
                && found.0.check == failure.check
            {
                (failure, transcript) = found;
                steps = fewer;
                has_shrunk = true;
            }
        }
    }
    FailedSequence { seed, failure, transcript }
}

fn run(
    steps: &[OperatorStep],
    behaviour: Behaviour,
    counts: &mut StatementCounts,
) -> Result<(), (OperatorFailure, Vec<String>)> {
    let mut pair = PurePair::new(behaviour).map_err(|failure| (failure, Vec::new()))?;
    let outcome = steps.iter().try_for_each(|step| pair.run(step, counts)).and_then(|()| pair.recover());
    outcome.map_err(|failure| (failure, pair.transcript))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::OperatorCheck::*;
    use std::collections::BTreeSet;

    #[test]
    fn random_statements_keep_the_promises() {
        let mut counts = StatementCounts::default();
        for seed in 0..1_000 {
            if let Err(failed) = run_seed(seed, Behaviour::Current, &mut counts) {
                panic!("{}", shrink(failed, Behaviour::Current));
            }
        }
        let never =
            Vec::from_iter(OperatorTarget::Maps.actions().filter(|action| counts.successes(*action) == 0));
        assert!(never.is_empty(), "{never:?} never succeeded");
    }

    #[test]
    fn a_sleeper_that_stayed_behind_does_not_bring_its_old_password_back() {
        use crate::steps::OperatorAction::{CreateUncopied, SetServerPassword, Sleep, Switch, Wake};
        let actions = [CreateUncopied, Sleep, Switch, SetServerPassword, Switch, Wake];
        let steps = actions.map(|action| OperatorStep::new(action, "shop", "c"));
        let counts = &mut StatementCounts::default();
        assert_eq!(run(&steps, Behaviour::Release09, counts).unwrap_err().0.check, Password);
        run(&steps, Behaviour::Current, counts).unwrap();
    }

    #[test]
    fn an_undo_does_not_bring_a_dropped_tier_back() {
        use crate::steps::OperatorAction::{
            CreateTier, DropTier, ResetTier, RestoreInPlace, SetTier, UndoRestore,
        };
        let actions = [CreateTier, SetTier, RestoreInPlace, ResetTier, DropTier, UndoRestore];
        let steps = actions.map(|action| OperatorStep::new(action, "shop", "a"));
        run(&steps, Behaviour::Current, &mut StatementCounts::default()).unwrap();
    }

    #[test]
    fn the_faults_of_release_0_9_are_found_and_shrunk() {
        let mut missing = BTreeSet::from([
            OneWriter,
            Name,
            Rows,
            Password,
            OldViolation,
            SwitchWorks,
            RestoreWorks,
            BackupsAreComplete,
            UpgradeGoesOn,
            LossIsAnnounced,
        ]);
        for seed in 0..20_000 {
            let counts = &mut StatementCounts::default();
            let Err(failed) = run_seed(seed, Behaviour::Release09, counts) else { continue };
            if missing.remove(&failed.failure.check) {
                let failed = shrink(failed, Behaviour::Release09);
                assert!(failed.transcript.len() <= 12, "{failed}");
            }
            if missing.is_empty() {
                return;
            }
        }
        panic!("no seed fails the checks {missing:?}");
    }

    #[test]
    fn the_violations_in_a_map_of_release_0_9_can_be_repaired() {
        let mut repaired = 0;
        for seed in 0..600 {
            let mut pair = PurePair::new(Behaviour::Release09).unwrap();
            for step in draw(seed, STEPS, OperatorTarget::Maps) {
                let _ = pair.run(&step, &mut StatementCounts::default());
            }
            let outcome = pair.upgrade().and_then(|()| pair.follow_advice());
            repaired += outcome
                .unwrap_or_else(|failure| panic!("seed {seed}: {failure:?}\n{}", pair.transcript.join("\n")));
        }
        assert!(repaired > 30, "only {repaired} violations arose");
    }
}
