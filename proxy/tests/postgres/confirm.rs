//! Databases whose results are confirmed by voters instead of leased.
use crate::common::*;
use quorate_proxy::Reads;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Opens the gate at node 1 in confirm mode, without a lease.
async fn confirming(postgres: &Postgres) -> Cluster {
    let cluster = Cluster::start().await;
    let gate = cluster.gate(1);
    gate.set_reads(Reads::Confirm);
    gate.open(cluster.epoch(), postgres.socket());
    cluster.voters.confirms.store(true, Ordering::SeqCst);
    cluster
}

async fn pause() {
    tokio::time::sleep(Duration::from_millis(400)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn results_need_no_lease_when_voters_confirm_them() {
    let postgres = Postgres::start().await;
    let cluster = confirming(&postgres).await;
    for entry in [1, 2] {
        let client = soon(cluster.connect(entry)).await;
        assert_eq!(soon(number(&client, "select 41 + 1")).await.unwrap(), 42);
        let row = soon(client.query_one("select repeat('y', 3000000)", &[])).await.unwrap();
        assert_eq!(row.get::<_, String>(0).len(), 3_000_000);
        let sum: i64 = soon(client.query("select generate_series(1, 20000)::bigint", &[]))
            .await
            .unwrap()
            .iter()
            .map(|row| row.get::<_, i64>(0))
            .sum();
        assert_eq!(sum, 20_000 * 20_001 / 2);
        assert_eq!(code(&client.batch_execute("select 1/0").await.unwrap_err()), "22012");
    }
    // In lease mode the same gate answers nothing.
    let client = soon(cluster.connect(1)).await;
    cluster.gate(1).set_reads(Reads::Lease);
    let asking = tokio::spawn(async move { number(&client, "select 1").await });
    pause().await;
    assert!(!asking.is_finished());
    cluster.gate(1).set_reads(Reads::Confirm);
    assert_eq!(soon(asking).await.unwrap().unwrap(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_primary_that_nobody_confirms_releases_nothing() {
    let (first, second) = (Postgres::start().await, Postgres::start().await);
    for entry in [1, 2] {
        let cluster = confirming(&first).await;
        let client = soon(cluster.connect(entry)).await;
        // Confirmations fail from the middle of the statement on, so its result is withheld.
        let blocker = Blocker::new(&first).await;
        let running = tokio::spawn(async move { (number(&client, BLOCKABLE).await, client) });
        blocker.release_after(|| cluster.voters.confirms.store(false, Ordering::SeqCst)).await;
        pause().await;
        assert!(!running.is_finished());
        cluster.voters.confirms.store(true, Ordering::SeqCst);
        let (answer, client) = soon(running).await.unwrap();
        assert_eq!(answer.unwrap(), 6);
        round_trip(&client).await;
        // A result that is never confirmed is never seen.
        let blocker = Blocker::new(&first).await;
        let running = tokio::spawn(async move { number(&client, BLOCKABLE).await });
        blocker.release_after(|| cluster.voters.confirms.store(false, Ordering::SeqCst)).await;
        pause().await;
        assert!(!running.is_finished());
        cluster.gate(1).close("fenced");
        assert_eq!(code(&soon(running).await.unwrap().unwrap_err()), "08007");
    }
    for entry in [1, 2] {
        let cluster = confirming(&first).await;
        let (seen, client) = (soon(cluster.connect(entry)).await, soon(cluster.connect(entry)).await);
        cluster.voters.confirms.store(false, Ordering::SeqCst);
        // Once a confirmation has failed, new requests wait at the gate and the next primary answers them.
        let rounds = || cluster.voters.confirmations.load(Ordering::SeqCst);
        let before = rounds();
        let found = tokio::spawn(async move { number(&seen, "select 1 for share").await });
        until("a failed confirmation is retried", async || rounds() >= before + 2).await;
        let asking = tokio::spawn(async move { number(&client, "select 7").await });
        pause().await;
        assert!(!asking.is_finished());
        fail_over(&cluster, 2, &second, true).await;
        assert_eq!(soon(asking).await.unwrap().unwrap(), 7);
        assert!(soon(found).await.unwrap().is_err());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_sessions_share_a_confirmation() {
    let postgres = Postgres::start().await;
    let cluster = confirming(&postgres).await;
    let mut clients = Vec::new();
    for _ in 0..16 {
        clients.push(soon(cluster.connect(1)).await);
    }
    cluster.voters.delay_ms.store(100, Ordering::SeqCst);
    let before = cluster.voters.confirmations.load(Ordering::SeqCst);
    let paused = cluster.voters.pause.lock().await;
    let asking: Vec<_> =
        clients.into_iter().map(|c| tokio::spawn(async move { number(&c, "select 3").await })).collect();
    until_backends(&postgres, 16, "wait_event = 'ClientRead' and query = 'select 3'").await;
    drop(paused);
    for answer in asking {
        assert_eq!(soon(answer).await.unwrap().unwrap(), 3);
    }
    let rounds = cluster.voters.confirmations.load(Ordering::SeqCst) - before;
    assert!((1..=6).contains(&rounds), "{rounds} rounds for 16 results");
}
