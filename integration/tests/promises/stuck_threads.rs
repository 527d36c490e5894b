//! Promise: a daemon with a stuck thread fails its health check, says why and ends, and commits resume.

use anyhow::ensure;
use quorate_integration::cluster::{HEAL_LIMIT, Node};
use quorate_integration::ledger::{LedgerPlan, Style};
use quorate_integration::{
    AdminClient, ClusterOptions, DEMO_DATABASE, Ledger, copies, driver, failpoints, size, wait, with_cluster,
};
use std::time::Duration;

const RESUME_LIMIT: Duration = Duration::from_secs(10);

#[test]
fn each_stuck_thread_of_a_primarys_node_is_found() {
    let threads = size::select(&["streams", "proxy-0", "ring", "control", "archive", "backup"], &["streams"]);
    let limit = Some(HEAL_LIMIT * (1 + threads.len() as u32));
    with_cluster(
        ClusterOptions { nodes: 3, failpoints: true, limit, ..ClusterOptions::default() },
        async |cluster| {
            for thread in threads {
                let view = cluster.wait_caught_up(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
                let node = cluster.node(&view.primary()?.node)?.clone();
                let ports = Vec::from_iter(cluster.others(&node.name).iter().map(Node::app));
                let ledger = Ledger::begin(
                    LedgerPlan::over(&ports, 2).styled(&Style::STATELESS).paced(Duration::from_millis(20)),
                )
                .await?;
                ledger.progress(20, HEAL_LIMIT).await?;
                let from = ledger.now();
                AdminClient::open([&node])
                    .await?
                    .rows(&format!("FAILPOINT 'hang::{thread}' '1*return'"))
                    .await?;
                // A stuck worker of the control runtime may have the HTTP port's task in its queue.
                if thread != "control" {
                    wait::until("the health check fails", 2 * HEAL_LIMIT, async || {
                        let (status, body) = driver::http_get(node.http, "/healthz").await?;
                        Ok(if status == 503 && body.contains("stuck") && body.contains(thread) {
                            Ok(())
                        } else {
                            Err(body)
                        })
                    })
                    .await?;
                }
                failpoints::wait_dead(cluster, &node, thread).await?;
                ledger.progress(20, HEAL_LIMIT).await?;
                let until = ledger.now();
                cluster.start_node(&node.name).await?;
                let gap = copies::close(cluster, ledger).await?.acks.longest(from, until).duration();
                eprintln!("{thread}: commits waited {gap:?}");
                ensure!(gap < RESUME_LIMIT || !size::is_full(), "{thread}: commits waited {gap:?}");
            }
            Ok(())
        },
    );
}
