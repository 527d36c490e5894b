//! Nodes that fail their verdicts, and slow links.

use super::cluster::{Cluster, LONG, server, until};
use super::voters::{registered, three_led_by_the_first, votes};
use crate::MemoryDisk;
use crate::types::{MapProposal, ProposalId};
use crate::wire::{NotServed, Propose};
use quorate_model::{Command, NodeFault, NodeId, NodeVerdicts, ServerOption};
use quorate_transport::TypedCalls;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);
const THREE: NodeId = NodeId(3);

fn judge(cluster: &Cluster, judges: &[NodeId], node: NodeId, fault: NodeFault) {
    let verdicts = Arc::new(NodeVerdicts { faults: [(node, fault)].into(), ..NodeVerdicts::new() });
    for judge in judges {
        cluster.map(*judge).set_verdicts(verdicts.clone());
    }
}

/// With the duration of the leader's flushes, in milliseconds.
async fn led_from_a_paced_disk() -> (Cluster, Arc<AtomicU64>) {
    let flush_ms = Arc::new(AtomicU64::new(1));
    let pace = flush_ms.clone();
    let disk = MemoryDisk::new(move || Duration::from_millis(pace.load(Ordering::Relaxed)));
    (Cluster::prepare(3).await.in_memory().with_disk(ONE, disk).led_by(ONE).started(3).await, flush_ms)
}

fn leads(cluster: &Cluster, node: NodeId) -> bool {
    cluster.map(node).leadership().borrow().is_me
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_leader_is_succeeded_whether_it_or_its_followers_know() {
    for judges in [vec![ONE], vec![TWO, THREE]] {
        let cluster = three_led_by_the_first().await;
        cluster.links().candidate = None;
        judge(&cluster, &judges, ONE, NodeFault::Flapping);
        until("a sound node leads", || leads(&cluster, TWO) || leads(&cluster, THREE)).await;
        cluster.map(TWO).propose(server("after")).await.unwrap();
        cluster.sees(ONE, "after").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_end_of_a_cut_pair_yields_to_the_node_that_reaches_both() {
    let cluster = three_led_by_the_first().await;
    cluster.links().cut.extend([(ONE, TWO), (TWO, ONE)]);
    cluster.links().candidate = None;
    judge(&cluster, &[ONE, TWO, THREE], TWO, NodeFault::Cut { peer: ONE });
    until("the third node leads", || leads(&cluster, THREE)).await;
    cluster.map(ONE).propose(server("after")).await.unwrap();
    cluster.sees(TWO, "after").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_hangs_stops_claiming_to_lead() {
    let (cluster, flush_ms) = led_from_a_paced_disk().await;
    cluster.map(TWO).propose(server("before")).await.unwrap();
    flush_ms.store(3_600_000, Ordering::Relaxed);
    let map = cluster.map(ONE).clone();
    let proposing = tokio::spawn(async move { map.propose(server("during")).await });
    until("the flush hangs", || cluster.map(ONE).flush_wait() > Duration::from_millis(300)).await;
    cluster.links().candidate = None;
    judge(&cluster, &[ONE, TWO, THREE], ONE, NodeFault::Disk);
    proposing.await.unwrap().unwrap();
    until("it no longer claims to lead", || !leads(&cluster, ONE)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_node_with_the_only_complete_log_passes_it_on() {
    let mut cluster = three_led_by_the_first().await;
    cluster.links().cut.insert((ONE, THREE));
    cluster.map(ONE).propose(server("acknowledged")).await.unwrap();
    judge(&cluster, &[TWO, THREE], TWO, NodeFault::Flapping);
    cluster.halt(ONE).await;
    cluster.links().candidate = None;
    until("the sound node leads", || leads(&cluster, THREE)).await;
    cluster.sees(THREE, "acknowledged").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_leader_that_nobody_succeeds_leads_again() {
    let cluster = three_led_by_the_first().await;
    judge(&cluster, &[ONE, TWO, THREE], ONE, NodeFault::Flapping);
    until("it falls silent", || !leads(&cluster, ONE)).await;
    cluster.map(TWO).propose(server("after")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lasting_fault_costs_a_node_its_vote() {
    let cluster = registered(4, Duration::from_secs(4)).await;
    let four = NodeId(4);
    judge(&cluster, &[ONE, TWO, THREE, four], THREE, NodeFault::Flapping);
    until("the fourth node votes", || votes(&cluster, four, four) && !votes(&cluster, four, THREE)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_on_a_slow_link_gets_a_large_entry() {
    let cluster = three_led_by_the_first().await;
    let map = cluster.map(ONE);
    map.propose(server("s")).await.unwrap();
    cluster.links().bytes_per_ms.insert(THREE, 30);
    let option = ServerOption::ClientCa("x".repeat(32_000));
    map.propose(Command::SetServerOption { server: "s".to_owned(), option }).await.unwrap();
    map.propose(server("after")).await.unwrap();
    cluster.sees(THREE, "after").await;
}

/// On such links every answer to a heartbeat comes after the lease has ended.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_reads_and_commits_over_links_that_are_slower_than_its_lease() {
    const ROUND_TRIP: Duration = Duration::from_millis(300);
    const LONGER_THAN_THE_QUORUM_TIMEOUT: Duration = Duration::from_millis(1_500);
    let cluster = three_led_by_the_first().await;
    cluster.links().raft_delay = Some(ROUND_TRIP);
    tokio::time::sleep(LONGER_THAN_THE_QUORUM_TIMEOUT).await;
    until("the idle leader has a quorum", || leads(&cluster, ONE)).await;
    cluster.map(TWO).read_barrier().await.unwrap();
    for name in ["first", "second", "third"] {
        let begun = Instant::now();
        cluster.map(ONE).propose(server(name)).await.unwrap();
        assert!(begun.elapsed() >= ROUND_TRIP, "the links are not slow");
    }
}

/// The second proposal reaches Raft after a flush, during which the leader has sent no heartbeat.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_slow_disk_refuses_no_proposal() {
    let (cluster, flush_ms) = led_from_a_paced_disk().await;
    cluster.map(TWO).propose(server("before")).await.unwrap();
    flush_ms.store(400, Ordering::Relaxed);
    let second = async {
        let map = cluster.map(ONE);
        // A busy machine may miss the flush.
        let is_over = || map.watch().borrow().server_named("first").is_some();
        until("the flush is slow", || map.flush_wait() > Duration::from_millis(100) || is_over()).await;
        let id = ProposalId { node: TWO, incarnation: 1, number: 1 };
        let proposal = Propose(Box::new(MapProposal { id, command: server("second") }));
        cluster.peers(TWO).ask(ONE, proposal, LONG).await.unwrap()
    };
    let (first, second) = tokio::join!(cluster.map(ONE).propose(server("first")), second);
    first.unwrap();
    assert!(!matches!(second, Err(NotServed::NotLeader(_))));
    cluster.sees(TWO, "second").await;
}
