//! Promise: a failover in the middle of a WAL record that spans segments completes and loses nothing, and no standby
//! streams from behind a hole.

use anyhow::ensure;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::ledger::LedgerPlan;
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, Endpoint, Ledger, copies, logs, nemesis, with_cluster,
};

/// A round misses only if the rest of the record arrives between the look and the kill.
const MAX_ROUNDS: usize = 10;
/// Sixteen segments long.
const RECORD: &str = "SELECT pg_logical_emit_message(true, 'test', repeat('x', 64 << 20))";
/// More than a segment is received and not replayed.
const IS_INSIDE: &str = "SELECT (pg_last_wal_receive_lsn() - pg_last_wal_replay_lsn() > 5 << 20)::text";
/// The agent's message about a torn record.
const TAKEN_OFF: &str = "removing a torn record from the end of the WAL";
/// PostgreSQL's message when replay reaches a hole.
const PANIC: &str = "PANIC:  could not open file \"pg_wal/";

#[test]
fn a_failover_inside_a_long_record_completes() {
    with_cluster(ClusterOptions::default(), async |cluster| {
        let ports: Vec<Endpoint> = cluster.nodes().iter().map(|n| n.app()).collect();
        let ledger = Ledger::begin(LedgerPlan::over(&ports, 4)).await?;
        let mut rounds = 0;
        while logged(cluster, TAKEN_OFF) == 0 {
            rounds += 1;
            ensure!(rounds <= MAX_ROUNDS, "no kill left a torn log");
            let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
            let session = ports[0].session().await?;
            let writer = tokio::spawn(async move { session.run(RECORD).await });
            // Each receiver is paused as soon as it is inside the record.
            let pauses = futures::future::try_join_all(view.secondaries().map(async |standby| {
                while !writer.is_finished() && copies::query(standby, "postgres", IS_INSIDE).await? != "true"
                {
                }
                nemesis::stop_walreceiver(standby)
            }))
            .await?;
            nemesis::kill_postmaster(view.primary()?)?;
            for pause in pauses {
                pause.undo()?;
            }
            ledger.progress(50, HEAL_LIMIT).await?;
            cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
            eprintln!("round {rounds}: {} torn records", logged(cluster, TAKEN_OFF));
        }
        let verdict = ledger.end(&ports[0]).await?;
        eprintln!("{verdict}");
        verdict.verify()?;
        ensure!(verdict.refused.is_empty(), "clients were refused: {:?}", verdict.refused);
        let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        eprintln!("every copy: {}", copies::ledgers_agree(&view).await?);
        ensure!(logged(cluster, PANIC) == 0, "a standby streamed from behind a hole in its log");
        Ok(())
    });
}

/// Counts a text in the logs of daemons and instances.
fn logged(cluster: &Cluster, what: &str) -> usize {
    let logged = |log| std::fs::read_to_string(log).map_or(0, |text| text.matches(what).count());
    logs::find(cluster.directory()).into_iter().map(logged).sum()
}
