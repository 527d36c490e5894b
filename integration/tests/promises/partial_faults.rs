//! Promise: while one machine half works, commits resume through every node that says `serving`. Status blames no sound
//! machine, and the recorded interruption is the one that clients saw.

use anyhow::{Context, ensure};
use quorate_integration::namespaces::NetworkNamespace;
use quorate_integration::partial_faults::{PartialFault, TrialTarget, WatchTimes, run_trial};
use quorate_integration::{binaries, harness, logs, scratch};
use std::time::Duration;

/// On a busy machine, clients return some time after the database does.
const TOLERANCE: Duration = Duration::from_secs(2);

#[test]
fn commits_resume_while_the_leading_primary_loses_large_packets() {
    survives(&[(PartialFault::LargePackets, TrialTarget::Leader)]);
}

#[test]
#[ignore = "make test-all"]
fn commits_resume_during_faults_of_links_disks_and_processes() {
    survives(&[
        (PartialFault::NoInboundTcp, TrialTarget::LeadingSecondary),
        (PartialFault::ForgottenConnections, TrialTarget::Primary),
        (PartialFault::CutPair, TrialTarget::Secondary),
        (PartialFault::HungDisk, TrialTarget::Primary),
        (PartialFault::PostmasterSigterm, TrialTarget::Primary),
        (PartialFault::UnreadableCatalog, TrialTarget::Primary),
    ]);
}

fn survives(trials: &[(PartialFault, TrialTarget)]) {
    if !binaries::is_root() || NetworkNamespace::create().is_err() {
        return eprintln!("left out: partial faults need root and network namespaces");
    }
    let outcome = harness::block_on(async {
        for &(fault, target) in trials {
            let directory = scratch::create_in(scratch::for_tests())?;
            let checked = check(fault, target, &directory).await.inspect_err(|_| logs::show(&directory));
            checked.with_context(|| format!("{fault:?} at {target:?}"))?;
            std::fs::remove_dir_all(directory)?;
        }
        Ok(())
    });
    if let Err(error) = outcome {
        panic!("{error:#}");
    }
}

async fn check(fault: PartialFault, target: TrialTarget, logs: &std::path::Path) -> anyhow::Result<()> {
    let result = Box::pin(run_trial(fault, target, WatchTimes::DEFAULT, logs)).await?;
    eprintln!("{fault:?}: {}; {:.1?}; recorded {:.1?}", result.evidence, result.outage, result.recorded);
    let violations = result.violations(TOLERANCE);
    ensure!(violations.is_empty(), "{violations:?}\n{}", result.status.transcript);
    // The daemon repairs these, possibly between two questions.
    let is_repaired = matches!(fault, PartialFault::ForgottenConnections | PartialFault::PostmasterSigterm);
    ensure!(
        is_repaired || result.status.names_victim,
        "status names no culprit:\n{}",
        result.status.transcript
    );
    Ok(())
}
