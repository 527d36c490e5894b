//! An import under the ledger loses nothing, whatever is killed, and never are both sides writable.

use super::interrupt::{self, KillsPerVictim, Victim};
use super::{CONTENTS, EXPECTED, accepted, filled_source, plain, psql, quorate, rights, says, socket_url};
use crate::applications::expect;
use crate::coordinator_loss::GAP_LIMIT;
use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::ledger::LedgerPlan;
use quorate_integration::operations::OPERATION_LIMIT;
use quorate_integration::plain_postgres::PlainCluster;
use quorate_integration::sql::expect_sqlstate;
use quorate_integration::upgrade::MIGRATION_STEPS;
use quorate_integration::{Cluster, ClusterOptions, Endpoint, Ledger, copies, wait, with_cluster};
use std::time::Duration;

/// What a subscription does not carry.
pub const UNFOLLOWED: &str = "CREATE TABLE keyless (n serial); INSERT INTO keyless DEFAULT VALUES; \
    CREATE TABLE prices (id int PRIMARY KEY, price numeric); INSERT INTO prices VALUES (1, 9.5); \
    SELECT lo_from_bytea(1, 'old'), lo_from_bytea(2, 'gone')";
pub const CHANGES: &str = "INSERT INTO keyless DEFAULT VALUES; UPDATE keyless SET n = n * 10; \
    SELECT lo_put(1, 0, 'new'), lo_unlink(2), lo_from_bytea(3, 'added')";

const PARTITIONED: &str = "CREATE TABLE events (id int PRIMARY KEY, price int REFERENCES prices) PARTITION BY RANGE (id); \
    CREATE TABLE early PARTITION OF events FOR VALUES FROM (0) TO (10); INSERT INTO events VALUES (1, 1)";
/// The partition's index does not have the name that attaching it would choose.
const NEW_TABLES: &str = "CREATE TABLE late (id int CONSTRAINT late_key PRIMARY KEY, price int); \
    ALTER TABLE events ATTACH PARTITION late FOR VALUES FROM (10) TO (20); INSERT INTO events VALUES (10, 1); \
    CREATE TABLE notes (id serial, note text); INSERT INTO notes (note) VALUES ('new')";

pub async fn has_the_changes(copy: &Endpoint) -> anyhow::Result<()> {
    let found = "SELECT concat_ws(' ', (SELECT count(*) * min(n) FROM keyless), nextval('keyless_n_seq') * 10 > (SELECT max(n) FROM keyless), \
        (SELECT string_agg(encode(lo_get(oid), 'escape'), ',' ORDER BY oid) FROM pg_largeobject_metadata), \
        (SELECT count(*) FROM pg_subscription), (SELECT count(*) FROM pg_publication))";
    expect(&copy.session().await?, found, "20 t new,added 0 0").await
}

pub async fn ledger_on(ports: &[Endpoint]) -> anyhow::Result<Ledger> {
    Ledger::begin(LedgerPlan::over(ports, 4).paced(Duration::from_millis(20))).await
}

/// The command, and the copy as the application sees it.
pub fn import_of(cluster: &Cluster, source: &PlainCluster) -> (String, Endpoint) {
    let for_nodes = format!("postgresql://127.0.0.1:{}/postgres", source.port);
    let url = socket_url(source, "postgres", "postgres");
    let command = format!("import {url} --source-for-nodes {for_nodes} --server acme");
    (command, Endpoint::new(cluster.nodes()[0].client, "demo@acme", "demo", "app"))
}

const LEFT_AT_SOURCE: &str = "SELECT concat_ws(' ', (SELECT string_agg(slot_name, ' ') FROM pg_replication_slots), \
    (SELECT string_agg(rolname, ' ') FROM pg_roles WHERE rolname ~ '^import'), (SELECT string_agg(pubname, ' ') FROM pg_publication))";

pub fn nothing_is_left(source: &PlainCluster, database: &str) -> anyhow::Result<()> {
    let left = source.sql(database, LEFT_AT_SOURCE)?;
    ensure!(left.trim().is_empty(), "the source keeps {left}");
    Ok(())
}

#[test]
fn an_import_follows_through_a_failover_and_cuts_over() {
    with_cluster(ClusterOptions { nodes: 3, ..ClusterOptions::default() }, async |cluster| {
        let (source, admin) = (plain(None).await?, cluster.admin().await?);
        let (import, copy) = import_of(cluster, &source);
        psql(&source.url(), UNFOLLOWED).await?;
        let queue = "BEGIN; CREATE EXTENSION tcn; CREATE TABLE queue AS SELECT 1 AS job; \
            ALTER EXTENSION tcn ADD TABLE queue; COMMIT;";
        psql(&socket_url(&source, "postgres", "app"), queue).await?;
        rights::plant(&source).await?;
        psql(&source.url(), PARTITIONED).await?;
        let ledger = ledger_on(&[source.endpoint()]).await?;
        says(&quorate(cluster, &import).await?, &["table public.queue: the copy lacks it"])?;
        let import = format!("{import} --skip-extension-data tcn");
        says(
            &quorate(cluster, &import).await?,
            &["lack a key are copied: public.keyless", "are ready, and follow it"],
        )?;
        expect_sqlstate(copy.connect().await, "55000", "a login before the cutover")?;
        rights::the_subscriber_is_confined(cluster).await?;

        interrupt::kill_primary(cluster, &["acme.app"]).await?;
        ledger.progress(100, GAP_LIMIT).await?;
        psql(&source.url(), CHANGES).await?;
        let view = cluster.wait_healthy("acme.app", 3, HEAL_LIMIT).await?;
        copies::query(view.primary()?, "app", "UPDATE prices SET price = 9.6 RETURNING ''").await?;
        psql(&source.url(), NEW_TABLES).await?;
        says(&quorate(cluster, &import).await?, &["differ from the source: public.prices", "are ready"])?;
        psql(&source.url(), "INSERT INTO events VALUES (11, 1)").await?;
        ledger.progress(20, GAP_LIMIT).await?;

        let done = quorate(cluster, &format!("{import} --cutover")).await?;
        says(&done, &["All rows are as at the source", "stays closed"])?;
        let taken_in = "SELECT string_agg(id::text, ' ' ORDER BY id) || (SELECT note FROM notes) FROM events";
        expect(&copy.session().await?, taken_in, "1 10 11new").await?;
        expect_sqlstate(source.endpoint().connect().await, "55000", "a login to the source")?;
        ledger.end(&copy).await?.verify()?;
        has_the_changes(&copy).await?;
        ensure!(admin.rows("SHOW IMPORTS").await?.is_empty());
        says(&quorate(cluster, &format!("{import} --abort")).await?, &["the cutover of app has happened"])?;
        source.sql("postgres", "ALTER DATABASE app ALLOW_CONNECTIONS true")?;
        rights::only_the_owner_ran_its_function(&source)?;
        nothing_is_left(&source, "app")
    });
}

#[test]
#[ignore = "make test-all"]
fn an_import_survives_each_kind_of_kill() {
    kill_and_repeat(KillsPerVictim::Once);
}

#[test]
#[ignore = "make soak"]
fn soak_an_import_survives_every_kill_at_each_step() {
    kill_and_repeat(KillsPerVictim::AtEachStep);
}

fn kill_and_repeat(kills: KillsPerVictim) {
    let limit = Some(Duration::from_secs(3600));
    with_cluster(ClusterOptions { nodes: 3, limit, ..ClusterOptions::default() }, async |cluster| {
        let source = plain(None).await?;
        let (import, copy) = import_of(cluster, &source);
        let cutover = format!("{import} --cutover");
        psql(&source.url(), UNFOLLOWED).await?;
        let victims = [
            ("command", Victim::Command),
            ("source", Victim::Plain(&source)),
            ("target", Victim::Primary(&["acme.app"])),
        ];
        for (step, (name, victim)) in kills.rounds(MIGRATION_STEPS, &victims) {
            let round = async {
                let ledger = ledger_on(&[source.endpoint()]).await?;
                eprintln!("{name} at {step}: {}", interrupt::run(cluster, &cutover, step, victim).await?);
                ensure!(
                    copy.connect().await.is_err() || source.endpoint().connect().await.is_err(),
                    "both sides are open"
                );
                let repeated = quorate(cluster, &cutover).await?;
                ensure!(repeated.success && source.endpoint().connect().await.is_err(), "{repeated:?}");
                ledger.end(&copy).await?.verify()?;
                cluster.admin().await?.run_operation("DROP DATABASE acme.app PURGE", OPERATION_LIMIT).await?;
                // A closed database cannot be entered, so its publication stays if the command was killed.
                nothing_is_left(&source, "postgres")?;
                source.sql("postgres", "ALTER DATABASE app ALLOW_CONNECTIONS true").map(drop)
            };
            round.await.with_context(|| format!("the {name} was killed at {step}"))?;
        }
        for step in
            kills.one_or_all(&["creating its slot", "building its indexes", "cutover: closing the source"])
        {
            interrupt::run(cluster, &cutover, step, Victim::Command).await?;
            says(&quorate(cluster, &format!("{import} --abort")).await?, &["Dropped the copies of app"])?;
            nothing_is_left(&source, "app").with_context(|| format!("after {step}"))?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "make test-all"]
fn a_server_of_12_with_a_little_of_everything_moves_online() {
    everything_moves_online(1);
}

#[test]
#[ignore = "make soak"]
fn soak_a_server_of_12_moves_online_into_three_nodes() {
    everything_moves_online(3);
}

fn everything_moves_online(nodes: u16) {
    with_cluster(ClusterOptions { nodes, ..ClusterOptions::default() }, async |cluster| {
        let source = filled_source(Some(12)).await?;
        source.sql("postgres", "ALTER DATABASE \"old times\" RENAME TO old")?;
        let import = format!(
            "{} --skip-unsupported --allow-extensions --rename postgres=own --cutover --accept password of legacy{}",
            import_of(cluster, &source).0,
            accepted(Some(12))
        );
        says(&quorate(cluster, &import).await?, &["rows are as at the source"])?;
        let shop = Endpoint::new(cluster.nodes()[0].client, "shop@acme", "it's", "shop");
        expect(&shop.session().await?, CONTENTS, EXPECTED).await?;
        expect(&shop.with_database("old").session().await?, "TABLE towns", "Köln").await
    });
}

#[test]
#[ignore = "make test-all"]
fn a_server_moves_between_clusters() {
    let limit = Some(Duration::from_secs(600));
    let options = || ClusterOptions { nodes: 3, limit, ..ClusterOptions::default() }.patient();
    with_cluster(options(), async |cluster| {
        let old = Cluster::start(options()).await?;
        let ports = Vec::from_iter(old.nodes().iter().map(|node| node.app()));
        let import = format!("import {} --server demo2", ports[0].with_database("postgres").url());
        says(&quorate(cluster, &format!("{import} --check")).await?, &["logical replication is off"])?;
        crate::streams::enable(&old).await?;
        psql(&ports[0].url(), UNFOLLOWED).await?;
        let ledger = ledger_on(&ports).await?;
        says(&quorate(cluster, &import).await?, &["are ready, and follow it"])?;
        interrupt::kill_primary(&old, &["demo.app"]).await?;
        interrupt::kill_primary(cluster, &["demo2.app"]).await?;
        ledger.progress(100, GAP_LIMIT).await?;
        psql(&ports[0].url(), CHANGES).await?;
        says(&quorate(cluster, &format!("{import} --cutover")).await?, &["stays closed"])?;
        let copy = Endpoint::new(cluster.nodes()[0].client, "demo@demo2", &ports[0].password, "app");
        ledger.end(&copy).await?.verify()?;
        has_the_changes(&copy).await?;
        interrupt::kill_primary(&old, &["demo.app"]).await?;
        old.wait_healthy("demo.app", 3, HEAL_LIMIT).await?;
        for port in &ports {
            expect_sqlstate(port.connect().await, "55000", "a login to the source")?;
        }
        let slots = async || old.admin().await?.rows("SHOW SLOTS").await;
        wait::until("no slot", HEAL_LIMIT, async || {
            slots().await.map(|rows| rows.is_empty().then_some(()).ok_or(rows))
        })
        .await?;
        old.stop().await
    });
}

#[test]
#[ignore = "make test-all"]
fn what_replication_does_not_carry_stops_a_cutover() {
    with_cluster(ClusterOptions { nodes: 1, ..ClusterOptions::default() }, async |cluster| {
        let source = plain(None).await?;
        let (import, copy) = import_of(cluster, &source);
        let (cutover, trial) = (format!("{import} --cutover"), import.replace("acme", "trial"));
        // The subscription would count as a synchronous standby.
        for (change, finding) in [
            ("SET synchronous_standby_names = '*'", "in place of *"),
            ("RESET synchronous_standby_names", "No obstacle"),
        ] {
            source.sql("postgres", &format!("ALTER SYSTEM {change}"))?;
            source.sql("postgres", "SELECT pg_reload_conf(), pg_sleep(0.5)")?;
            says(&quorate(cluster, &format!("{import} --check")).await?, &[finding])?;
        }
        psql(&source.url(), UNFOLLOWED).await?;
        let is_refused = async |reason: &str| {
            says(&quorate(cluster, &cutover).await?, &[reason])?;
            ensure!(
                source.endpoint().connect().await.is_ok() && copy.connect().await.is_err(),
                "after {reason}"
            );
            Ok(())
        };
        says(&quorate(cluster, &trial).await?, &["are ready, and follow it"])?;
        is_refused("another import follows it too").await?;
        says(&quorate(cluster, &format!("{trial} --abort")).await?, &["Dropped the copies of app"])?;
        let ready = quorate(cluster, &import).await?;
        says(&ready, &["verifying", "will stop the writers for about"])?;
        // A rewrite outdates the verification.
        source.sql("app", "ALTER TABLE prices ALTER price TYPE numeric USING price + 0")?;

        // The verification waits for this lock, so the table is rewritten after it has begun.
        let session = source.endpoint().session().await?;
        session.run("BEGIN; LOCK prices IN ROW EXCLUSIVE MODE").await?;
        let rewrite = async {
            let waits = "SELECT 1 FROM pg_locks WHERE mode = 'ShareLock' AND NOT granted";
            wait::until("the verification", HEAL_LIMIT, async || {
                Ok(session.value(waits).await?.ok_or("no wait"))
            })
            .await?;
            session.run("ALTER TABLE prices ALTER price TYPE numeric USING price + 0; COMMIT").await
        };
        tokio::try_join!(is_refused("a table was altered since it was verified"), rewrite)?;

        source.sql(
            "app",
            "ALTER DATABASE app SET work_mem = '9MB'; ALTER TABLE prices ALTER price SET NOT NULL",
        )?;
        is_refused("--accept 'table public.prices'").await?;
        let accepted = format!("{cutover} --redefined --accept table public.prices");
        says(&quorate(cluster, &accepted).await?, &["stays closed"])?;
        expect(&copy.session().await?, "SHOW work_mem", "9MB").await
    });
}

#[test]
#[ignore = "make test-all"]
fn an_import_that_fails_late_in_a_transaction_or_at_once_has_stalled() {
    const FAILS_LATE: &str = "CREATE FUNCTION public.fail() RETURNS trigger LANGUAGE plpgsql AS \
        $$ BEGIN PERFORM pg_sleep(7); RAISE 'late'; END $$; \
        CREATE TRIGGER fail BEFORE UPDATE ON public.prices FOR EACH ROW EXECUTE FUNCTION public.fail(); \
        ALTER TABLE public.prices ENABLE ALWAYS TRIGGER fail";
    with_cluster(ClusterOptions { nodes: 1, ..ClusterOptions::default() }, async |cluster| {
        let (source, admin) = (plain(None).await?, cluster.admin().await?);
        psql(&source.url(), UNFOLLOWED).await?;
        says(&quorate(cluster, &import_of(cluster, &source).0).await?, &["are ready, and follow it"])?;
        admin.until_row("SHOW IMPORTS", &[("state", "following")], HEAL_LIMIT).await?;
        ensure!(quorate(cluster, "status").await?.success);

        let view = admin.database("acme.app").await?;
        let (copy, _driver) = copies::superuser(view.primary()?, "app").await?;
        copy.batch_execute(FAILS_LATE).await?;
        psql(&source.url(), "UPDATE prices SET price = 1").await?;
        admin.until_row("SHOW IMPORTS", &[("state", "stalled")], 2 * HEAL_LIMIT).await?;
        says(&quorate(cluster, "status").await?, &["does not follow its source"])?;
        copy.batch_execute("DROP FUNCTION public.fail CASCADE").await?;
        admin.until_row("SHOW IMPORTS", &[("state", "following")], HEAL_LIMIT).await?;

        psql(&source.url(), "ALTER TABLE prices ADD note text; UPDATE prices SET note = 'new'").await?;
        admin.until_row("SHOW IMPORTS", &[("state", "stalled")], HEAL_LIMIT).await?;
        admin.until_row("SHOW STATUS", &[("detail", "its column note was added")], HEAL_LIMIT).await?;
        ensure!(!quorate(cluster, "status").await?.success);
        Ok(())
    });
}
