//! PostgreSQL majors and collations in statements.

use super::protocol::{Port, admin_with_notices, port};
use crate::AdminContext;
use quorate_model::*;
use tokio::sync::mpsc::Receiver;
use tokio_postgres::Client;

struct Scene {
    port: Port,
    client: Client,
    notices: Receiver<String>,
}

impl Scene {
    /// Nodes n1 to n4, with these majors and collation libraries.
    async fn new(nodes: [(&[u32], &str); 4]) -> Scene {
        let port = port().await;
        for (record, (majors, libraries)) in port.cluster.map().nodes.values().zip(nodes) {
            let installed: Vec<_> = majors.iter().map(|major| (*major, libraries.to_owned())).collect();
            let facts = postgres::node_facts(&installed, majors);
            port.cluster.apply(Command::SetNodeFacts { node: record.id, facts }).unwrap();
        }
        let (client, notices) = admin_with_notices(&port).await;
        client.batch_execute("CREATE SERVER s ADMIN a PASSWORD 'a'").await.unwrap();
        Scene { port, client, notices }
    }

    /// The nodes whose collations the statement warns of.
    async fn warned(&mut self, statement: &str) -> String {
        self.client.batch_execute(statement).await.unwrap();
        let notices = std::iter::from_fn(|| self.notices.try_recv().ok());
        notices
            .filter_map(|text| Some(text.strip_prefix("collations differ: node ")?[..2].to_owned()))
            .collect()
    }

    async fn create(&mut self) -> String {
        let warned = self.warned("CREATE DATABASE s.app").await;
        self.port.cluster.settle("app");
        warned
    }

    async fn shown(&self) -> (i64, String, Option<String>) {
        let row = self.client.query_one("SHOW DATABASES", &[]).await.unwrap();
        (row.get("postgres"), row.get("secondaries"), row.get("warning"))
    }

    async fn refusal(&self, statement: &str) -> String {
        self.client.batch_execute(statement).await.unwrap_err().as_db_error().unwrap().to_string()
    }
}

#[tokio::test]
async fn a_database_gets_a_tested_major_that_enough_nodes_have() {
    let mut scene =
        Scene::new([(&[19, 18], "a"), (&[19, 16], "a"), (&[19, 16], "a"), (&[18, 16], "a")]).await;
    scene.create().await;
    assert_eq!(scene.shown().await, (16, "n3,n4".to_owned(), None));
    assert!(scene.refusal("MOVE REPLICA s.app FROM n3 TO n1").await.contains("needs PostgreSQL 16"));
    let n1 = scene.client.query("SHOW NODES", &[]).await.unwrap().remove(0);
    assert_eq!((n1.get("postgres"), n1.get("collations")), ("19,18", "19: a; 18: a"));

    let map = scene.port.cluster.map();
    let (database, facts) =
        (*map.databases.keys().next().unwrap(), map.facts_of_database_on(NodeId(2), 19).unwrap());
    scene.port.cluster.apply(Command::SetDatabaseFacts { database, facts }).unwrap();
    assert!(scene.shown().await.2.unwrap().contains("PostgreSQL 19 is not tested"));
}

#[tokio::test]
async fn a_chosen_major_wins_over_the_preferred_one_or_is_refused() {
    let scene =
        Scene::new([(&[18, 17], "a"), (&[18, 16], "a"), (&[18, 17, 16], "a"), (&[18, 16], "a")]).await;
    for (major, why) in [("17", "each with PostgreSQL 17"), ("19", "15 to 18"), ("'16.2'", "15 to 18")] {
        let refusal = scene.refusal(&format!("CREATE DATABASE s.app MAJOR {major}")).await;
        assert!(refusal.contains(why), "{refusal}");
    }
    scene.client.batch_execute("CREATE DATABASE s.app MAJOR 16 SET (sessions = 5) KEY 'k'").await.unwrap();
    scene.port.cluster.settle("app");
    assert_eq!(scene.shown().await, (16, "n3,n4".to_owned(), None));
}

#[tokio::test]
async fn no_database_is_created_on_an_untested_major() {
    let refusal = Scene::new([(&[19], "a"); 4]).await.refusal("CREATE DATABASE s.app").await;
    assert!(refusal.contains("n1: 19") && refusal.contains("15 to 18"), "{refusal}");
}

#[tokio::test]
async fn other_collations_are_avoided_and_a_move_there_warns() {
    let mut scene = Scene::new([(&[15], "a"), (&[15], "b"), (&[15], "b"), (&[15], "b")]).await;
    assert_eq!(scene.create().await, "");
    assert_eq!(scene.warned("MOVE REPLICA s.app FROM n3 TO n1").await, "n1");
}

#[tokio::test]
async fn other_collations_are_warned_of_until_they_are_refreshed() {
    let mut scene = Scene::new([(&[15], "a"), (&[15], "a"), (&[15], "b"), (&[15], "c")]).await;
    assert_eq!(scene.create().await, "n3");
    assert_eq!(scene.warned("EXPLAIN FAILOVER s.app").await, "n3");
    assert_eq!(scene.warned("SWITCHOVER DATABASE s.app TO n3").await, "n3");
    for node in [NodeId(1), NodeId(2)] {
        let facts = postgres::node_facts(&[(15, "b".to_owned())], &[15]);
        scene.port.cluster.apply(Command::SetNodeFacts { node, facts }).unwrap();
    }
    assert!(scene.shown().await.2.unwrap().contains("node n1 has b, database s.app uses a"));
    scene.warned("ALTER DATABASE s.app REFRESH COLLATION VERSION").await;
    assert_eq!(scene.shown().await.2, None);
}
