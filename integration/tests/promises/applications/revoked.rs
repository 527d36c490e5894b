//! Once a statement has revoked a login or a password, it works in no database of the server.

use super::{expect, login, three_nodes};
use anyhow::ensure;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::operations::OPERATION_LIMIT;
use quorate_integration::sql::{TestSession, expect_sqlstate};
use quorate_integration::{AdminClient, Cluster, DEMO_DATABASE, Endpoint, nemesis, wait, with_cluster};

/// Each role, the statement that revokes its login, and the SQLSTATE for its former password.
const REVOKED: [(&str, &str, &str); 6] = [
    ("changed", "ALTER ROLE changed PASSWORD 'new'", "28P01"),
    ("emptied", "ALTER ROLE emptied PASSWORD NULL", "28P01"),
    ("barred", "ALTER ROLE barred NOLOGIN", "28000"),
    ("expired", "ALTER ROLE expired VALID UNTIL '2000-01-01'", "28P01"),
    ("renamed", "ALTER ROLE renamed RENAME TO successor", "28P01"),
    ("dropped", "DROP ROLE dropped", "28P01"),
];

/// The database `other` must exist.
pub async fn logins_end_behind_a_lock(cluster: &Cluster) -> anyhow::Result<()> {
    let rotate = "CREATE FUNCTION public.rotate(word text) RETURNS void LANGUAGE plpgsql \
        AS $$ BEGIN EXECUTE format('ALTER ROLE CURRENT_USER PASSWORD %L', word); END $$";
    cluster.nodes()[0].app().session().await?.run(rotate).await?;
    revoke_behind_a_lock(cluster).await?;
    release_the_lock(cluster).await?;
    revoke_by_a_function(cluster).await
}

async fn revoke_by_a_function(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.nodes()[0].app().session().await?.run("GRANT CONNECT, TEMP ON DATABASE app TO changed").await?;
    let mut password = "new";
    for node in cluster.nodes() {
        let session = login(&node.app(), "changed", password).session().await?;
        session.run(&format!("SELECT public.rotate('{}')", node.name)).await?;
        let former = login(&other(cluster), "changed", password).connect().await;
        expect_sqlstate(former, "28P01", "a password that a function has replaced")?;
        password = &node.name;
    }
    let app = cluster.nodes()[0].app();
    let body = "$$ BEGIN ALTER ROLE CURRENT_USER PASSWORD 'fresh'; END $$";
    let new_function =
        format!("CREATE FUNCTION pg_temp.f() RETURNS void LANGUAGE plpgsql AS {body}; SELECT pg_temp.f()");
    login(&app, "changed", password).session().await?.run(&new_function).await?;
    expect_sqlstate(login(&other(cluster), "changed", password).connect().await, "28P01", "a new function")?;

    app.session().await?.run("BEGIN; ALTER ROLE changed NOLOGIN; PREPARE TRANSACTION 'late'").await?;
    cluster.nodes()[1].app().session().await?.run("COMMIT PREPARED 'late'").await?;
    expect_sqlstate(
        login(&other(cluster), "changed", "fresh").connect().await,
        "28000",
        "another session's commit",
    )?;
    Ok(())
}

fn other(cluster: &Cluster) -> Endpoint {
    cluster.nodes()[0].app().with_database("other")
}

async fn revoke_behind_a_lock(cluster: &Cluster) -> anyhow::Result<()> {
    let session = cluster.nodes()[0].app().session().await?;
    let holder = other(cluster).session().await?;
    session.run(&REVOKED.map(|(role, ..)| format!("CREATE USER {role} PASSWORD 'old';")).concat()).await?;
    let locks = REVOKED.map(|(role, ..)| format!("ALTER ROLE {role} PASSWORD 'own';")).concat();
    holder.run(&format!("BEGIN; {locks} PREPARE TRANSACTION 'held'")).await?;
    let revocations = REVOKED.map(|(_, statement, _)| statement).join("; ");
    session.run(&format!("BEGIN; {revocations}; CREATE ROLE unlocked; COMMIT")).await?;
    are_refused(cluster).await?;
    expect(&holder, "SELECT to_regrole('unlocked')", "unlocked").await?;
    let stuck = [("name", "demo.other"), ("severity", "degraded"), ("state", "roles")];
    cluster.admin().await?.until_row("SHOW STATUS", &stuck, HEAL_LIMIT).await.map(drop)
}

async fn are_refused(cluster: &Cluster) -> anyhow::Result<()> {
    for node in cluster.nodes() {
        let port = node.app().with_database("other");
        for (role, statement, code) in REVOKED {
            expect_sqlstate(login(&port, role, "old").connect().await, code, statement)?;
        }
        login(&port, "changed", "new").session().await?;
    }
    Ok(())
}

/// The holder's commit must not replace the password that was set meanwhile.
async fn release_the_lock(cluster: &Cluster) -> anyhow::Result<()> {
    let port = other(cluster);
    let session = port.session().await?;
    session.run("COMMIT PREPARED 'held'").await?;
    expect_sqlstate(login(&port, "changed", "own").connect().await, "28P01", "the holder's password")?;
    // A change of roles waits for a sync.
    session.run("ALTER ROLE unlocked NOINHERIT").await?;
    expect(&session, "SELECT concat(to_regrole('dropped'), to_regrole('successor'))", "successor").await?;
    login(&port, "changed", "new").session().await?;
    let status = cluster.admin().await?.rows("SHOW STATUS").await?;
    ensure!(status.iter().all(|row| row.text("state").is_ok_and(|state| state != "roles")), "{status:?}");
    Ok(())
}

#[test]
#[ignore = "make test-all"]
fn a_revoked_login_stays_out_in_pools_after_a_failover_and_without_a_majority() {
    with_cluster(three_nodes(), async |cluster| {
        let app = cluster.nodes()[0].app();
        let session = app.session().await?;
        let admin = cluster.admin().await?;
        session.run("CREATE DATABASE other").await?;
        revoke_behind_a_lock(cluster).await?;
        for (role, statement, code) in REVOKED {
            expect_sqlstate(
                login(&app.with_database("postgres"), role, "old").connect().await,
                code,
                statement,
            )?;
        }
        ensure!(admin.rows("SHOW DATABASES").await?.len() == 2, "a revoked login has created postgres");
        admin.rows("ALTER DATABASE demo.other SET pool_mode = 'transaction'").await?;
        admin.run_operation("SWITCHOVER DATABASE demo.other", OPERATION_LIMIT).await?;
        are_refused(cluster).await?;
        nemesis::kill_postmaster(cluster.wait_healthy("demo.other", 3, HEAL_LIMIT).await?.primary()?)?;
        are_refused(cluster).await?;
        cluster.wait_healthy("demo.other", 3, HEAL_LIMIT).await?;
        release_the_lock(cluster).await?;

        session.run("ALTER ROLE demo PASSWORD NULL").await?;
        expect_sqlstate(other(cluster).connect().await, "28P01", "a removed password")?;
        admin.rows("ALTER SERVER demo PASSWORD 'demo'").await?;

        // Five nodes vote, so that two of them can serve a database without the map's majority.
        session.run("GRANT CONNECT ON DATABASE app TO changed").await?;
        cluster.join_node("n4", "d4").await?;
        cluster.join_node("n5", "d5").await?;
        wait::until("five nodes vote", HEAL_LIMIT, async || {
            let nodes = admin.nodes().await?;
            let voters = nodes.iter().filter(|node| ["leader", "follower"].contains(&&*node.raft)).count();
            Ok(if voters == 5 { Ok(()) } else { Err(nodes) })
        })
        .await?;
        unconfirmed_revocations_fail(cluster, &session).await
    });
}

/// `session` has entered at n1.
async fn unconfirmed_revocations_fail(cluster: &Cluster, session: &TestSession) -> anyhow::Result<()> {
    let node = cluster.node("n1")?;
    let admin = AdminClient::open([node]).await?;
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    admin.rows("CREATE OPERATOR leaver ROLE viewer PASSWORD 'p'").await?;
    let at_n5 = AdminClient::open([cluster.node("n5")?]).await?;
    at_n5.rows("CREATE OPERATOR holder ROLE admin PASSWORD 'p'").await?;
    let holder = Endpoint::new(cluster.node("n5")?.admin, "holder", "p", "quorate").session().await?;
    holder.run("GRANT LOGIN ON SERVER demo REASON 'a test'").await?;
    nemesis::kill_node(cluster, "n5")?;
    admin.rows("DROP OPERATOR leaver").await?;
    ensure!(admin.session.notices().iter().any(|notice| notice.message().contains("n5 may still accept")));
    let (code, why) = admin.expect_error("DROP OPERATOR holder").await?;
    ensure!(code == "40003" && why.contains("n5"), "{why}");

    nemesis::kill_node(cluster, "n4")?;
    nemesis::kill_node(cluster, if view.primary()?.node == "n2" { "n3" } else { "n2" })?;
    // A prepared transaction that changes no login needs no majority.
    session.run("BEGIN; CREATE TABLE two_phase (); PREPARE TRANSACTION 'plain'").await?;
    session.run("COMMIT PREPARED 'plain'").await?;
    let block = session.client.batch_execute("BEGIN; ALTER ROLE changed PASSWORD 'next'; COMMIT").await;
    expect_sqlstate(block, "40003", "a revocation in a transaction block")?;
    let revocation = session.client.prepare("ALTER ROLE changed PASSWORD 'last'").await?;
    for attempt in ["a revocation", "its repetition"] {
        expect_sqlstate(session.client.execute(&revocation, &[]).await, "40003", attempt)?;
    }
    expect_sqlstate(login(&node.app(), "changed", "new").connect().await, "28P01", "the former password")?;
    login(&node.app(), "changed", "last").session().await.map(drop)
}
