//! Disks that fail for a while, and files of earlier releases.

use super::cluster::{Cluster, LONG, server, until};
use crate::store::{PublishedMap, Store, StoreLocation};
use quorate_model::NodeId;
use tokio::time::timeout;

fn has_fault(cluster: &Cluster, node: u64) -> bool {
    cluster.map(NodeId(node)).fault().borrow().is_some()
}

/// The failing write records a peer's start. Raft has no quorum and writes nothing, so it does not notice.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_write_outside_raft_reopens_the_copy_too() {
    let mut cluster = super::voters::three_led_by_the_first().await;
    cluster.halt(NodeId(2)).await;
    cluster.halt(NodeId(3)).await;
    cluster.disk(NodeId(1)).fail(Some("no space left on device".to_owned()));
    cluster.restart(NodeId(2)).await;
    until("the failure is noticed", || has_fault(&cluster, 1)).await;
    assert!(cluster.map(NodeId(1)).applied_index().is_some(), "the verdicts need the index of a failed map");
    assert_eq!(cluster.map(NodeId(1)).leadership().borrow().leader, None);
    cluster.disk(NodeId(1)).fail(None);
    cluster.leader().await;
    cluster.map(NodeId(2)).propose(server("after")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_whose_disk_failed_works_again_by_itself() {
    let cluster = Cluster::start_in_memory(3).await;
    cluster.map(NodeId(1)).propose(server("before")).await.unwrap();
    // Each disk fails in turn. Without recovery, the second failure would stop the map.
    for node in (1..=3).map(NodeId) {
        cluster.disk(node).fail(Some("no space left on device".to_owned()));
        let mut fault = cluster.map(node).fault();
        for number in 0.. {
            if fault.borrow_and_update().is_some() {
                break;
            }
            // Proposals succeed, even through the node whose disk is full.
            cluster.map(node).propose(server(&format!("with{node}x{number}"))).await.unwrap();
        }
        let said =
            timeout(LONG, fault.wait_for(|f| f.as_ref().is_some_and(|f| f.contains("no space")))).await;
        said.expect("the fault is named").unwrap();
        cluster.map(node).propose(server(&format!("without{node}"))).await.unwrap();
        cluster.disk(node).fail(None);
        timeout(LONG, fault.wait_for(Option::is_none)).await.expect("it works again").unwrap();
        cluster.sees(node, &format!("without{node}")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disks_that_are_full_everywhere_stop_the_map_only_until_they_are_freed() {
    let cluster = Cluster::start_in_memory(3).await;
    cluster.map(NodeId(1)).propose(server("before")).await.unwrap();
    for node in (1..=3).map(NodeId) {
        cluster.disk(node).fail(Some("no space left on device".to_owned()));
    }
    let map = cluster.map(NodeId(1)).clone();
    let proposing = tokio::spawn(async move { map.propose(server("during")).await });
    until("a write fails", || (1..=3).any(|node| has_fault(&cluster, node))).await;
    for node in (1..=3).map(NodeId) {
        cluster.disk(node).fail(None);
    }
    proposing.await.unwrap().unwrap();
    for node in (1..=3).map(NodeId) {
        cluster.sees(node, "before").await;
        cluster.sees(node, "during").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_start_while_all_disks_are_full_find_each_other_when_they_are_freed() {
    let mut cluster = Cluster::start_in_memory(3).await;
    cluster.map(NodeId(1)).propose(server("before")).await.unwrap();
    for node in (1..=3).map(NodeId) {
        cluster.halt(node).await;
        cluster.disk(node).fail(Some("no space left on device".to_owned()));
    }
    for node in (1..=3).map(NodeId) {
        cluster.restart(node).await;
    }
    until("all writes fail", || (1..=3).all(|node| has_fault(&cluster, node))).await;
    for node in (1..=3).map(NodeId) {
        cluster.disk(node).fail(None);
    }
    cluster.leader().await;
    cluster.map(NodeId(1)).propose(server("after")).await.unwrap();
    cluster.sees(NodeId(2), "before").await;
}

/// The file has the format of release 0.1.
#[tokio::test]
async fn a_file_of_the_earlier_format_is_converted() {
    const LOG: redb_2::TableDefinition<'_, u64, &[u8]> = redb_2::TableDefinition::new("log");
    const META: redb_2::TableDefinition<'_, &str, &[u8]> = redb_2::TableDefinition::new("meta");
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("map.redb");
    let vote = crate::types::Vote::new(3, 1);
    {
        let old = redb_2::Database::create(&path).unwrap();
        let write = old.begin_write().unwrap();
        {
            write.open_table(LOG).unwrap();
            let mut meta = write.open_table(META).unwrap();
            let mut put = |key: &str, value: Vec<u8>| drop(meta.insert(key, value.as_slice()).unwrap());
            put("format", postcard::to_vec(&2_u32).unwrap());
            put("node", postcard::to_vec(&1_u64).unwrap());
            put("vote", postcard::to_vec(&vote).unwrap());
        }
        write.commit().unwrap();
    }
    for _ in 0..2 {
        let opened = Store::open(StoreLocation::File(path.clone()), NodeId(1), PublishedMap::new()).await;
        let (mut store, _) = opened.unwrap();
        let kept = openraft::RaftLogReader::read_vote(&mut store.log).await.unwrap();
        assert_eq!(kept, Some(vote));
        store.log.close().await;
    }
    let refused = Store::open(StoreLocation::File(path), NodeId(2), PublishedMap::new()).await.err().unwrap();
    assert_eq!(refused.to_string(), "it is of node 1, not 2");
}
