//! Whoever has a node's key can do only what is that node's. The test speaks the nodes' protocol with the key of one that
//! it has stopped; tuples stand for the messages, with an enum's variant as a number.

use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::{Cluster, ClusterOptions, DEMO_DATABASE, with_cluster};
use quorate_model::{Command, NodeId, NodeRecord};
use quorate_transport::authority::Authority;
use quorate_transport::{CallError, Identity, Peers, Service, StreamKind, encode};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;

const LIMIT: Duration = Duration::from_secs(10);
/// The demo's first ids go to its server and its database.
const DATABASE: u64 = 2;

#[test]
fn a_nodes_key_opens_no_superuser_no_stream_and_no_order() {
    with_cluster(ClusterOptions::default(), async |cluster| {
        let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let is_empty = |name: &String| view.replicas.iter().all(|replica| replica.node != *name);
        let name =
            cluster.nodes().iter().map(|node| node.name.clone()).find(is_empty).context("an empty node")?;
        cluster.stop_node(&name).await?;
        let me = NodeId(number(&name)?);
        let peers = with_key(cluster, me, &cluster.demo_dir().join(&name).join("tls"))?;
        let (primary, secondary) = (view.primary()?, view.secondaries().next().context("a secondary")?);
        let (home, replica) = (NodeId(number(&primary.node)?), number(&primary.replica)?);
        let epoch: Vec<u64> = view.row.epoch.split('.').map(str::parse).collect::<Result<_, _>>()?;
        let epoch = (epoch[0], epoch[1], epoch[2]);

        let enter = async |user: &str, database: &str, parameters: &[(&str, &str)], expected: &str| {
            let hello = encode(&(DATABASE, epoch, user, database, parameters, 0u32));
            let (mut stream, mut said) =
                (peers.open(home, StreamKind::Gate, hello, LIMIT).await?, Vec::new());
            while !String::from_utf8_lossy(&said).contains(expected) {
                let read = tokio::time::timeout(LIMIT, stream.read_buf(&mut said)).await;
                ensure!(
                    matches!(read, Ok(Ok(1..))),
                    "{user} in {database}: {:?}",
                    String::from_utf8_lossy(&said)
                );
            }
            Ok(())
        };
        enter("demo", "app", &[], "server_version").await?;
        enter("quorate", "app", &[], "reserved").await?;
        enter("demo", "postgres", &[], "reserved").await?;
        enter("demo", "app", &[("user", "quorate")], "reserved").await?;

        let hello = encode(&(DATABASE, number(&secondary.replica)?, replica, epoch, 0u8));
        let mut reply = [0; 6];
        peers.open(home, StreamKind::Tunnel, hello, LIMIT).await?.read_exact(&mut reply).await?;
        ensure!(reply[4..] == [1, 4], "a stream was not refused for its node: {reply:?}");

        let register = Command::RegisterNode(NodeRecord::sample(home));
        let said = peers.call(home, Service::Map, encode(&(0u8, (me, 1u64, 1u64), register)), LIMIT).await?;
        ensure!(String::from_utf8_lossy(&said).contains("registers only itself"), "{said:?}");

        // A change that the map has taken proves that it has another leader than the stopped node.
        cluster.admin().await?.rows("CREATE TIER t").await?;
        let fence = encode(&(1u8, DATABASE, replica, (epoch.0, epoch.1 + 9, 0u64), None::<()>, 0u8));
        let said = peers.call(home, Service::Agent, fence, LIMIT).await;
        ensure!(
            matches!(&said, Err(CallError::Refused(why)) if why.0.contains("gives no orders")),
            "{said:?}"
        );

        let (unknown, keys) = (NodeId(99), tempfile::tempdir()?);
        Authority::load(&cluster.demo_dir().join("authority"))?.issue(unknown, keys.path())?;
        let ping = async |peers: &Peers| peers.call(home, Service::Agent, encode(&0u8), LIMIT).await;
        ping(&peers).await?;
        let said = ping(&*with_key(cluster, unknown, keys.path())?).await;
        ensure!(matches!(said, Err(CallError::Unreachable(_) | CallError::Refused(_))), "{said:?}");

        let after = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        ensure!(after.row.epoch == view.row.epoch, "the database was disturbed");
        Ok(())
    });
}

/// Of `n3` or `r7`.
fn number(name: &str) -> anyhow::Result<u64> {
    Ok(name[1..].parse()?)
}

fn with_key(cluster: &Cluster, node: NodeId, keys: &Path) -> anyhow::Result<Arc<Peers>> {
    let addresses =
        (1..).map(NodeId).zip(cluster.nodes().iter().map(|node| format!("127.0.0.1:{}", node.peer)));
    Ok(Peers::new(Identity::load(node, keys)?, addresses.collect()))
}
