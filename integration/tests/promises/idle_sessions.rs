//! Promise: idle sessions on surviving nodes outlive a failover, and their state is restored where possible.
//! Other sessions get 40001 or 57P01 with a reason.

use anyhow::{Context, bail, ensure};
use quorate_integration::cluster::{HEAL_LIMIT, Node};
use quorate_integration::sql::{DisconnectReason, error_text, sqlstate};
use quorate_integration::{ClusterOptions, DEMO_DATABASE, TestSession, nemesis, wait, with_cluster};
use std::time::Duration;
use tokio_postgres::Error;

const ANSWER_LIMIT: Duration = Duration::from_secs(45);

#[test]
fn sessions_without_state_outlive_a_postmaster_and_a_node() {
    with_cluster(ClusterOptions::default(), async |cluster| {
        cluster.nodes()[0].app().session().await?.run("CREATE TABLE idle (id int)").await?;

        let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let sets = SessionSet::at_each(cluster.nodes()).await?;
        // The sessions stay idle until the failover is over. `lose_postmaster` covers requests in flight.
        let lost = view.primary()?.node.clone();
        nemesis::kill_postmaster(view.primary()?)?;
        cluster.wait_failover(DEMO_DATABASE, &lost, ANSWER_LIMIT).await?;
        for set in sets {
            set.check().await.context("after the loss of the primary's postmaster")?;
        }

        let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let lost = view.primary()?.node.clone();
        let sets = SessionSet::at_each(&cluster.others(&lost)).await?;
        nemesis::kill_node(cluster, &lost)?;
        cluster.wait_failover(DEMO_DATABASE, &lost, ANSWER_LIMIT).await?;
        for set in sets {
            set.check().await.context("after the loss of the primary's node")?;
        }
        let count =
            cluster.others(&lost)[0].app().session().await?.value("SELECT count(*) FROM idle").await?;
        ensure!(count.as_deref() == Some("0"), "{count:?} rows of transactions that never committed");
        Ok(())
    });
}

/// Sessions on one node, each with different state.
struct SessionSet {
    node: String,
    simple: TestSession,
    extended: TestSession,
    former_transaction: TestSession,
    transaction: TestSession,
    temporary: TestSession,
    prepared: TestSession,
}

impl SessionSet {
    async fn at_each(nodes: &[Node]) -> anyhow::Result<Vec<SessionSet>> {
        let mut sets = Vec::new();
        for node in nodes {
            sets.push(SessionSet::at(node).await.with_context(|| node.name.clone())?);
        }
        Ok(sets)
    }

    async fn at(node: &Node) -> anyhow::Result<SessionSet> {
        let port = node.app();
        let set = SessionSet {
            node: node.name.clone(),
            simple: port.session().await?,
            extended: port.session().await?,
            former_transaction: port.session().await?,
            transaction: port.session().await?,
            temporary: port.session().await?,
            prepared: port.session().await?,
        };
        set.simple.value("SELECT 1").await?;
        set.extended.client.query_typed("SELECT 1", &[]).await?;
        set.former_transaction.run("BEGIN; INSERT INTO idle VALUES (1); ROLLBACK").await?;
        set.transaction.run("BEGIN").await?;
        set.transaction.run("INSERT INTO idle VALUES (2)").await?;
        set.temporary.run("CREATE TEMP TABLE mine (id int)").await?;
        set.prepared
            .run("PREPARE mine AS SELECT current_setting('work_mem') || current_setting('app.who')")
            .await?;
        set.prepared.run("SET work_mem = '7MB'; SET app.who = 'me'").await?;
        // The proxy can restore state only after it has read it from the backend.
        let pid = set.prepared.value("SELECT pg_backend_pid()").await?.context("a pid")?;
        let asked = format!(
            "SELECT count(*) FROM pg_stat_activity WHERE pid = {pid} AND query LIKE '%what this session holds%'"
        );
        set.prepared.run("SET app.who = 'me'").await?;
        wait::until("the session's server is asked what it holds", ANSWER_LIMIT, async || {
            let count = set.simple.value(&asked).await?;
            Ok(if count.as_deref() == Some("1") { Ok(()) } else { Err(count) })
        })
        .await?;
        // The state query may still be running. The session's next statement waits until the proxy has its result.
        set.prepared.value("SELECT 1").await?;
        Ok(set)
    }

    async fn check(self) -> anyhow::Result<()> {
        let node = self.node;
        for (what, session) in [
            ("simple", &self.simple),
            ("extended", &self.extended),
            ("after a transaction", &self.former_transaction),
        ] {
            let told = tokio::time::timeout(ANSWER_LIMIT, session.value("SELECT 2")).await;
            match told.with_context(|| format!("{node}, {what}: no answer within {ANSWER_LIMIT:?}"))? {
                Ok(value) => ensure!(value.as_deref() == Some("2"), "{node}, {what}: {value:?}"),
                Err(error) => bail!(
                    "{node}, idle session ({what}) was dropped: {}; end {:?}",
                    error_text(&error),
                    session.end()
                ),
            }
        }
        expect_error(&node, "in a transaction", &self.transaction, &["40001"]).await?;
        expect_error(&node, "with a temporary table", &self.temporary, &["57P01"]).await?;
        let made = tokio::time::timeout(ANSWER_LIMIT, self.prepared.value("EXECUTE mine")).await;
        let made = made.with_context(|| format!("{node}, prepared: no answer"))?;
        ensure!(
            made.as_ref().is_ok_and(|v| v.as_deref() == Some("7MBme")),
            "{node}: a statement and settings were lost: {made:?}"
        );
        Ok(())
    }
}

/// Expects one of these SQLSTATEs with a reason, for the next query or as the session's final error.
async fn expect_error(
    node: &str,
    what: &str,
    session: &TestSession,
    expected: &[&str],
) -> anyhow::Result<()> {
    let answer = tokio::time::timeout(ANSWER_LIMIT, session.value("SELECT 3")).await;
    let answer: Result<_, Error> = answer.with_context(|| format!("{node}, {what}: no answer"))?;
    let error = match answer {
        Ok(value) => bail!("{node}, {what}: answered {value:?} as if nothing had happened"),
        Err(error) => error,
    };
    let DisconnectReason { code, text } = match sqlstate(&error) {
        Some(_) => DisconnectReason::from(&error),
        None => session.wait_end(Duration::from_secs(5)).await?,
    };
    let code = code.with_context(|| format!("{node}, {what}: ended without an error message: {text}"))?;
    ensure!(expected.contains(&code.as_str()), "{node}, {what}: expected {expected:?}, got {text}");
    ensure!(text.len() > code.len() + 20, "{node}, {what}: no reason in {text:?}");
    eprintln!("{node}, {what}: {text}");
    Ok(())
}
