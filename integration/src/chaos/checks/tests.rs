//! The workloads against plain PostgreSQL, which must pass until something is planted in it.

use super::finding::{ChaosCheck, CheckFindings};
use super::lists::anomalies;
use super::lists::history::IsolationLevel::{RepeatableRead, Serializable};
use super::workloads::CheckWorkloads;
use crate::copies::TABLE_DIGESTS;
use crate::plain_postgres::PlainCluster;
use crate::wait;
use std::collections::BTreeSet;
use std::time::Duration;

fn broken(findings: &CheckFindings) -> BTreeSet<ChaosCheck> {
    findings.iter().filter(|(_, finding)| finding.violations > 0).map(|(check, _)| *check).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn postgres_passes_at_its_own_level_and_planted_errors_are_caught() -> anyhow::Result<()> {
    let postgres = PlainCluster::alone(&[("fsync".into(), "off".into())])?;
    let (ports, mut seed, mut stricter) = ([postgres.endpoint()], 0, BTreeSet::new());
    let pause = Duration::from_millis(1);
    wait::until("what weaker levels permit", Duration::from_secs(120), async || {
        seed += 1;
        let workloads = CheckWorkloads::begin(&ports, None, pause, seed).await?;
        for _ in 0..20 {
            workloads.progress().await?;
        }
        let (findings, histories) = workloads.end_with_histories().await?;
        assert!(broken(&findings).is_empty(), "{findings:#?}");
        for (history, level) in histories.iter().zip([RepeatableRead, Serializable]) {
            stricter.extend(anomalies::find(history, level).iter().map(|anomaly| (level, anomaly.name)));
        }
        let expected =
            [(RepeatableRead, "G-single"), (RepeatableRead, "internal"), (Serializable, "G2-item")];
        Ok(if stricter.is_superset(&expected.into()) { Ok(()) } else { Err(stricter.clone()) })
    })
    .await?;

    let digests = postgres.sql("app", TABLE_DIGESTS)?;
    postgres.sql("app", "UPDATE notes SET commits = commits + 1 WHERE tenant = 'app-1'")?;
    let changed = postgres.sql("app", TABLE_DIGESTS)?;
    assert_eq!(digests.lines().count(), 5, "{digests}");
    assert_eq!(digests.lines().zip(changed.lines()).filter(|(old, new)| old != new).count(), 1);

    let workloads = CheckWorkloads::begin(&ports, None, pause, 0).await?;
    let appends = "SELECT count(*) > 0 FROM lists_serializable";
    wait::until_true("an append", Duration::from_secs(120), || {
        postgres.sql("app", appends).is_ok_and(|answer| answer.trim() == "t")
    })
    .await?;
    for damage in [
        "UPDATE lists_serializable SET items = items[2:] WHERE key = (SELECT min(key) FROM lists_serializable)",
        "UPDATE accounts SET balance = balance + 1 WHERE id = 1",
        "CREATE POLICY open ON notes FOR SELECT USING (true)",
    ] {
        postgres.sql("app", damage)?;
    }
    // The first commit may follow reads from before the damage.
    workloads.progress().await?;
    workloads.progress().await?;
    let expected = [ChaosCheck::Lists, ChaosCheck::Transfers, ChaosCheck::Tenants];
    assert_eq!(broken(&workloads.end().await?), expected.into());
    Ok(())
}
