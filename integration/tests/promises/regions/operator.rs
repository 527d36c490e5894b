//! Features work together: a random operator finds no fault on two real clusters, and finds a planted one.

use anyhow::{Context, ensure};
use quorate_integration::operator::{ClusterOperatorPlan, ClusterPair, StatementCounts, run_sequences};
use quorate_integration::regions::RegionSide::East;
use quorate_integration::regions::{RegionPair, has};
use quorate_integration::{Endpoint, harness, size};
use quorate_operator::OperatorAction::{CutLink, EndCopies, Force, Insert};
use quorate_operator::{OperatorCheck, OperatorFailure, OperatorStep, StepSite};
use std::time::Duration;

fn run_for(sequences: u64, limit: Duration) {
    let plan = ClusterOperatorPlan {
        seeds: size::seed()..size::seed().saturating_add(sequences),
        steps: 60,
        limit,
        shrink_limit: Duration::from_secs(20 * 60),
        shows_steps: true,
    };
    let mut counts = StatementCounts::default();
    let outcome = harness::block_on(run_sequences(&plan, &mut counts));
    eprintln!("{counts}");
    outcome.unwrap();
}

#[test]
#[ignore = "make test-all"]
fn random_statements_keep_the_promises() {
    run_for(3, Duration::MAX);
}

#[test]
#[ignore = "make soak"]
fn soak_random_statements_for_two_hours() {
    run_for(u64::MAX, Duration::from_secs(2 * 3_600));
}

#[test]
#[ignore = "make test-all"]
fn a_former_owner_keeps_its_data_although_the_new_one_has_ended_the_copies() {
    let outcome = harness::block_on(async {
        let mut pair = ClusterPair::start(false, false).await?;
        pair.set_up().await?;
        let step = |action| OperatorStep::new(action, "shop", "a");
        let force = OperatorStep { site: StepSite::Follower, ..step(Force) };
        let steps = [step(CutLink), step(Insert), force, step(EndCopies)];
        let mut accepted = Vec::new();
        pair.run(&steps, &mut StatementCounts::default(), &mut accepted).await?;
        ensure!(accepted.len() == steps.len(), "only {accepted:?} were accepted");
        pair.recover().await?;
        let dropped = pair.regions.admin(East).await?.rows("SHOW DROPPED").await?;
        let is_kept = dropped.iter().any(|row| has(row, &[("server", "shop"), ("database", "a")]));
        ensure!(is_kept, "east keeps only {dropped:?}");
        pair.regions.stop().await
    });
    outcome.unwrap();
}

async fn expect_failure(pair: &mut ClusterPair, check: OperatorCheck) -> anyhow::Result<()> {
    let error = pair.recover().await.err().with_context(|| format!("the check {check:?} passes"))?;
    ensure!(error.downcast_ref::<OperatorFailure>().is_some_and(|of| of.check == check), "{error:#}");
    Ok(())
}

#[test]
#[ignore = "make test-all"]
fn changes_behind_the_operators_back_are_found() {
    let outcome = harness::block_on(async {
        let mut pair = ClusterPair::start(false, false).await?;
        pair.set_up().await?;
        let admin = pair.regions.admin(East).await?;
        let tenant = Endpoint::new(pair.regions.client_ports(East)[0], "admin", "p0", "shop.a");

        // Each of these is checked before the one above it.
        tenant.session().await?.run("DELETE FROM t").await?;
        expect_failure(&mut pair, OperatorCheck::Rows).await?;
        admin.rows("ALTER SERVER blog PASSWORD 'another'").await?;
        expect_failure(&mut pair, OperatorCheck::Password).await?;
        admin.rows("ALTER DATABASE shop.b SET sessions = 77").await?;
        expect_failure(&mut pair, OperatorCheck::Settings).await?;
        admin.rows("DROP DATABASE shop.b").await?;
        expect_failure(&mut pair, OperatorCheck::Name).await?;
        pair.regions.stop().await
    });
    outcome.unwrap();
}
