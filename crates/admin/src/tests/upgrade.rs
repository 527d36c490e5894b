//! The claim and the hold of an upgrade.

use super::membership::refusal;
use super::protocol::{admin, port};
use crate::AdminContext;
use quorate_model::*;

#[tokio::test]
async fn a_hold_ends_only_when_no_command_runs_and_no_node_can_go_back() {
    let port = port().await;
    let (cluster, client) = (&port.cluster, admin(&port).await);
    let register = |version: &str| {
        for record in cluster.map().nodes.values() {
            let record = NodeRecord { version: version.to_owned(), ..record.clone() };
            cluster.apply(Command::RegisterNode(record)).unwrap();
        }
    };
    register("0.9.0");
    client.batch_execute("UPGRADE CLAIM 'a' HOLD; UPGRADE CLAIM 'a'").await.unwrap();
    register("0.10.0");
    for statement in ["UPGRADE CLAIM 'b'", "FINISH UPGRADE"] {
        assert!(refusal(&client, statement).await.starts_with("55006"), "{statement}");
    }
    client.batch_execute("UPGRADE LEAVE 'a'").await.unwrap();
    cluster.usable.lock().remove(&NodeId(3));
    assert!(refusal(&client, "FINISH UPGRADE").await.ends_with("go back: n3 is on trial"));
    assert!(!cluster.map().supports(Feature::AccessControl));
    cluster.usable.lock().insert(NodeId(3));
    client.batch_execute("FINISH UPGRADE").await.unwrap();
    assert!(cluster.map().supports(Feature::AccessControl));
}
