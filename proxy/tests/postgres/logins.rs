//! Unusual logins that PostgreSQL accepts.
use crate::common::raw::{RawClient, startup};
use crate::common::*;
use quorate_proxy::ClientTls;
use std::process::Command;
use std::sync::Arc;

#[tokio::test(flavor = "multi_thread")]
async fn long_names_are_truncated() {
    let postgres = Postgres::start().await;
    let cluster = Cluster::start().await;
    cluster.open(1, &postgres);
    for (role, bytes) in [("r".repeat(70), 63), ("é".repeat(35), 62)] {
        let create = format!("create role \"{role}\" login password 'demo'");
        postgres.admin().await.batch_execute(&create).await.unwrap();
        for (entry, user) in [(1, role.clone()), (2, format!("{role}@demo"))] {
            let client = soon(connect(cluster.config(entry).user(&user))).await.unwrap();
            assert_eq!(text(&client, "select current_user::text").await, role[..bytes]);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replication_is_off_in_every_spelling() {
    let postgres = Postgres::start().await;
    let cluster = Cluster::start().await;
    cluster.open(1, &postgres);
    for value in ["f", "FAL", "n", "of", "off", "0"] {
        let mut client = RawClient::connect(&cluster, 1).await;
        client.authenticate(&startup(0, &[("replication", value)])).await;
        client.until_ready().await;
    }
}

/// libpq computes the binding itself, so the login succeeds only if both sides choose the same hash.
#[tokio::test(flavor = "multi_thread")]
async fn an_rsa_pss_certificate_has_a_channel_binding() {
    let postgres = Postgres::start().await;
    let directory = tempfile::tempdir().unwrap();
    let run = |command: &mut Command| {
        let output = tokio::task::block_in_place(|| command.current_dir(&directory).output()).unwrap();
        assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    };
    run(Command::new("openssl").args(["genrsa", "-out", "key", "2048"]));
    for hash in ["-sha256", "-sha384", "-sha512"] {
        let sign = "req -x509 -key key -out chain -subj /CN=n1 -sigopt rsa_padding_mode:pss";
        run(Command::new("openssl").args(sign.split(' ')).arg(hash));
        let tls = ClientTls::load(&directory.path().join("chain"), &directory.path().join("key")).unwrap();
        let cluster = Cluster::with(|c| c.door.tls = Some(Arc::clone(&tls))).await;
        cluster.open(1, &postgres);
        let address = cluster.nodes[0].proxy.address();
        let url = format!("postgresql://demo:demo@{address}/app?sslmode=require&channel_binding=require");
        run(Command::new(bin("psql")).args(["-Xc", "select 1", &url]));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_lock_table_refuses_logins_at_once() {
    let postgres = Postgres::start().await;
    let cluster = Cluster::start().await;
    cluster.open(1, &postgres);
    let holder = postgres.admin().await;
    // The second statement takes the few locks that the first one's failure gave back.
    for keys in ["1, 10000000", "-1000, -1"] {
        let lock = format!("select pg_advisory_lock(g) from generate_series({keys}) g");
        assert_eq!(code(&holder.batch_execute(&lock).await.unwrap_err()), "53200");
    }
    for entry in [1, 2] {
        let refusal = soon(connect(&cluster.config(entry))).await.unwrap_err();
        assert_eq!(code(&refusal), "53200");
        assert!(refusal.as_db_error().unwrap().hint().unwrap().contains("max_locks_per_transaction"));
    }
    holder.batch_execute("select pg_advisory_unlock_all()").await.unwrap();
    assert_eq!(text(&cluster.connect(2).await, "select 'open'").await, "open");
}
