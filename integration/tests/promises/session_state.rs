//! Promise: a session behaves as on plain PostgreSQL, despite failovers and pooling. Each reply is the same
//! or an error that names the loss, and no client sees another's state.

use anyhow::{Context, bail, ensure};
use quorate_integration::ledger::{LedgerPlan as Writers, Style};
use quorate_integration::plain_postgres::PlainCluster;
use quorate_integration::sessions::generate::program;
use quorate_integration::sessions::play::play;
use quorate_integration::sessions::program::ProgramFault::{Kill, Switchover};
use quorate_integration::sessions::program::SessionProgram;
use quorate_integration::sessions::script::ScriptAction::{
    Batch, Inject, Pause, Pipeline, Prepare, Query, Run,
};
use quorate_integration::sessions::script::{self, ScriptAction};
use quorate_integration::sessions::testbed::{set_pooling, switch_over};
use quorate_integration::sessions::{self, ProgramMode, SessionsPlan, Testbed};
use quorate_integration::{Cluster, ClusterOptions, Endpoint, Ledger, size, with_cluster};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio_postgres::{Config, NoTls};

const RANDOM_LIMIT: Duration = Duration::from_secs(900);
const SHRINK_LIMIT: Duration = Duration::from_secs(5);
const PROGRESS_LIMIT: Duration = Duration::from_secs(30);

const BECOME: ScriptAction = Prepare("become", "SELECT set_config('app.tenant', $1, false)");
const READ: ScriptAction = Prepare("read", "SELECT string_agg(tenant, ',' ORDER BY tenant) FROM invoice");
const DAY: ScriptAction = Prepare("day", "SELECT '03/04/2024'::date");
const WHO: ScriptAction = Query("SELECT current_setting('app.tenant', true)");
const FIVE: ScriptAction = Prepare("five", "SELECT 5");

/// Actions with the numbers of their clients.
type Acts = &'static [(usize, ScriptAction)];

/// Regression programs, each with the behaviour that it checks.
const KNOWN: [(&str, ProgramMode, Acts); 21] = [
    (
        "rows are those of the tenant that a prepared statement named",
        ProgramMode::Transaction,
        &[
            (0, BECOME),
            (1, BECOME),
            (0, READ),
            (1, READ),
            (0, Run("become", &["c0"])),
            (1, Run("become", &["c1"])),
            (0, Run("read", &[])),
            (1, Run("read", &[])),
            (0, Run("become", &["d0"])),
            (1, Run("read", &[])),
            (0, Run("read", &[])),
        ],
    ),
    (
        "a setting made again by a prepared statement moves with its session",
        ProgramMode::Session,
        &[
            (0, BECOME),
            (0, Run("become", &["c0"])),
            (0, Pause),
            (0, Run("become", &["d0"])),
            (0, Pause),
            (0, Inject(Switchover)),
            (0, WHO),
        ],
    ),
    (
        "a date is read by its client's own DateStyle",
        ProgramMode::Transaction,
        &[
            (0, Query("SET DateStyle = 'ISO, DMY'")),
            (1, Query("SET DateStyle = 'ISO, MDY'")),
            (0, DAY),
            (1, DAY),
            (0, Run("day", &[])),
            (1, Run("day", &[])),
            (0, Run("day", &[])),
        ],
    ),
    (
        "lastval is the client's own",
        ProgramMode::Transaction,
        &[
            (0, Query("INSERT INTO orders (step) VALUES (0)")),
            (1, Query("INSERT INTO orders (step) VALUES (1)")),
            (0, Query("SELECT (SELECT step FROM orders WHERE id = lastval())")),
        ],
    ),
    (
        "currval is the client's own",
        ProgramMode::Transaction,
        &[
            (0, Query("INSERT INTO orders (step) VALUES (0)")),
            (1, Query("INSERT INTO orders (step) VALUES (1)")),
            (0, Query("SELECT (SELECT step FROM orders WHERE id = currval('orders_id_seq'))")),
        ],
    ),
    (
        "a claim that was never made is NULL",
        ProgramMode::Transaction,
        &[
            (0, Query("BEGIN")),
            (0, Query("SELECT set_config('claim.sub', 'x', true)")),
            (0, Query("COMMIT")),
            (0, Pause),
            (1, Query("SELECT current_setting('claim.sub', true)")),
        ],
    ),
    (
        "a LISTEN of a DO block moves with its session",
        ProgramMode::Session,
        &[
            (0, Query("DO $$ BEGIN EXECUTE 'LISTEN jobs'; END $$")),
            (0, Pause),
            (0, Inject(Switchover)),
            (0, Query("SELECT 1")),
            (1, Query("NOTIFY jobs, '3'")),
            (0, Query("SELECT 2")),
        ],
    ),
    (
        "a listener whose transaction was lost listens again once it has a backend",
        ProgramMode::Session,
        &[
            (0, Query("LISTEN jobs")),
            (0, Pause),
            (0, Query("BEGIN")),
            (0, Query("SELECT 1")),
            (0, Inject(Switchover)),
            (0, Query("SELECT 1")),
            (1, Query("NOTIFY jobs, '4'")),
            (0, Query("ROLLBACK")),
            (0, Query("SELECT 2")),
            (1, Query("NOTIFY jobs, '7'")),
        ],
    ),
    (
        "a notification is as old as its commit",
        ProgramMode::Session,
        &[
            (0, Query("LISTEN jobs")),
            (0, Pause),
            (1, Query("BEGIN")),
            (1, Query("NOTIFY jobs, '2'")),
            (0, Query("BEGIN")),
            (0, Query("SELECT 1")),
            (1, Query("COMMIT")),
            (0, Inject(Switchover)),
            (0, Query("SELECT 1")),
        ],
    ),
    (
        "a setting of a lost transaction does not end its session at the next switchover",
        ProgramMode::Session,
        &[
            (0, Query("LISTEN jobs")),
            (1, Query("LISTEN jobs")),
            (0, Pause),
            (0, Query("BEGIN")),
            (1, Query("BEGIN")),
            (0, Query("SET work_mem = '7MB'")),
            (1, Query("SET work_mem = '7MB'")),
            (0, Inject(Switchover)),
            (0, Query("SELECT 1")),
            (1, Query("SELECT 1")),
            (0, Query("ROLLBACK")),
            (1, Query("ROLLBACK")),
            (0, Inject(Switchover)),
            (0, Query("SHOW work_mem")),
            (1, Query("SHOW work_mem")),
        ],
    ),
    (
        "a variable is at most empty if a request of a lost transaction failed before or after setting it",
        ProgramMode::Session,
        &[
            (0, Query("SET ROLE clerk")),
            (1, Query("SET ROLE clerk")),
            (0, Pause),
            (0, Query("BEGIN")),
            (1, Query("BEGIN")),
            (2, Query("BEGIN")),
            (0, Query("INSERT INTO visit VALUES (0, 't0')")),
            (1, Query("INSERT INTO visit VALUES (1, 't1')")),
            (2, Query("INSERT INTO visit VALUES (2, 't2') RETURNING 1 / (step - 2)")),
            (0, Inject(Kill)),
            (0, Query("ROLLBACK")),
            (1, Query("COMMIT AND CHAIN")),
            (2, Query("ROLLBACK")),
            (0, WHO),
            (1, WHO),
            (2, WHO),
        ],
    ),
    (
        "a SET that a lost transaction ignores does not bring another client's variable",
        ProgramMode::Transaction,
        &[
            (0, Query("BEGIN")),
            (0, Query("SELECT 1/0")),
            (0, Inject(Switchover)),
            (1, Query("SET app.tenant = 'c1'")),
            (0, Pause),
            (0, Query("SET app.tenant = 'c0'")),
            (0, Query("ROLLBACK")),
            (0, WHO),
        ],
    ),
    (
        "a failed block is lost with the settings made before its savepoint",
        ProgramMode::Session,
        &[
            (0, Query("BEGIN")),
            (0, Query("SET DateStyle = 'German'")),
            (0, Query("SAVEPOINT a")),
            (0, Query("SELECT 1/0")),
            (0, Inject(Switchover)),
            (0, Query("SELECT 1")),
            (0, Query("ROLLBACK")),
            (0, Query("SHOW DateStyle")),
        ],
    ),
    (
        "a batch that fails for lack of a last value has run up to there",
        ProgramMode::Transaction,
        &[
            (
                0,
                Batch(&[
                    BECOME,
                    Run("become", &["c0"]),
                    Prepare("last", "SELECT lastval()"),
                    Run("last", &[]),
                ]),
            ),
            (0, WHO),
        ],
    ),
    (
        "a statement that a failed block could not prepare again is still there",
        ProgramMode::Transaction,
        &[
            (0, FIVE),
            (0, Query("BEGIN")),
            (0, Query("SELECT 1/0")),
            (0, Pipeline(&[DAY, FIVE, Run("five", &[]), Run("day", &[])])),
        ],
    ),
    (
        "one client has an advisory lock that two ask for by prepared statements",
        ProgramMode::Transaction,
        &[
            (0, Prepare("lead", "SELECT pg_try_advisory_lock(7)")),
            (1, Prepare("lead", "SELECT pg_try_advisory_lock(7)")),
            (0, Pause),
            (0, Run("lead", &[])),
            (1, Run("lead", &[])),
        ],
    ),
    (
        "statements of the protocol are executed and deallocated by SQL, in session mode",
        ProgramMode::Session,
        DEALLOCATED,
    ),
    (
        "statements of the protocol are executed and deallocated by SQL, in transaction mode",
        ProgramMode::Transaction,
        DEALLOCATED,
    ),
    (
        "two statements prepared in one text move with their session",
        ProgramMode::Session,
        &[
            (0, Query("PREPARE one AS SELECT 1; PREPARE two AS SELECT 2")),
            (0, Pause),
            (0, Inject(Switchover)),
            (0, Query("EXECUTE one")),
            (0, Query("EXECUTE two")),
        ],
    ),
    (
        "restoring a PREPARE does not repeat the rest of its query",
        ProgramMode::Session,
        &[
            (0, Query("PREPARE pay AS INSERT INTO entry VALUES ($1, 'paid'); EXECUTE pay(100)")),
            (0, Pause),
            (0, Inject(Switchover)),
            (0, Query("SELECT count(*) FROM entry")),
        ],
    ),
    (
        "literals set nothing, and safe values are accepted",
        ProgramMode::Session,
        &[
            (0, Query("INSERT INTO entry VALUES (0, 'SET synchronous_commit = off')")),
            (0, Prepare("set", "SELECT set_config('x.y', $1, false)")),
            (0, Run("set", &["1"])),
            (0, Prepare("note", "INSERT INTO entry VALUES (1, $1)")),
            (0, Run("note", &["SET synchronous_commit = off"])),
            (0, Query("SET synchronous_commit = on")),
            (0, Query("SET synchronous_commit TO DEFAULT")),
        ],
    ),
];

const DEALLOCATED: Acts = &[
    (0, FIVE),
    (1, FIVE),
    (0, Query("EXECUTE five")),
    (0, Query("/* x */ DEALLOCATE five")),
    (0, Prepare("five", "SELECT 55")),
    (0, Run("five", &[])),
    (0, Query("/* x */ DEALLOCATE ALL; SELECT 1")),
    (1, Run("five", &[])),
    (0, Prepare("five", "SELECT 555")),
    (0, Run("five", &[])),
];

#[test]
fn sessions_answer_as_those_of_plain_postgresql() {
    with_cluster(ClusterOptions::default(), async |cluster| {
        let mut arena = Testbed::make(cluster).await?;
        let mut wrong = Vec::new();
        for (promise, mode, acts) in KNOWN {
            match play(&mut arena, &script::program(mode, acts)).await.context(promise)? {
                Ok(score) => ensure!(score.same + score.losses.len() > 0, "{promise}: nothing was compared"),
                Err(difference) => wrong.push(format!("{promise}: {difference}")),
            }
        }
        for (promise, kept) in [
            ("clients that give different names share servers", names_share(cluster).await),
            (
                "defaults of a role or database apply to new sessions",
                role_and_database_defaults(cluster).await,
            ),
            ("the wait for the quorum cannot be turned off by a view", update_of_pg_settings(cluster).await),
        ] {
            wrong.extend(kept.err().map(|why| format!("{promise}: {why:#}")));
        }
        ensure!(wrong.is_empty(), "{} promises are not kept:\n{}", wrong.len(), wrong.join("\n"));
        Ok(())
    });
}

/// Checks the differential test itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_postgresql_passes_and_a_planted_setting_does_not() -> anyhow::Result<()> {
    let tested = PlainCluster::alone(&[])?;
    let mut arena = Testbed::control(&tested).await?;
    let seeds: usize = size::pick(2, 4);
    let programs = || {
        (0..seeds as u64)
            .flat_map(|seed| [ProgramMode::Session, ProgramMode::Transaction].map(|mode| program(seed, mode)))
    };
    let mut same = 0;
    for program in programs().map(SessionProgram::undisturbed) {
        match play(&mut arena, &program).await? {
            Ok(score) => same += score.same,
            Err(wrong) => bail!("plain PostgreSQL differs from itself: {wrong}\n{program}"),
        }
    }
    ensure!(same > 50 * seeds, "only {same} answers were compared");
    tested.sql("app", "ALTER ROLE demo SET app.tenant = 'c9'")?;
    let mut caught = 0;
    for program in programs().map(SessionProgram::undisturbed) {
        caught += usize::from(play(&mut arena, &program).await?.is_err());
    }
    ensure!(
        caught >= seeds * 3 / 2,
        "only {caught} of {} programs noticed the setting of another client",
        2 * seeds
    );
    Ok(())
}

#[test]
fn random_programs_find_nothing() {
    play_random_programs([
        (ProgramMode::Transaction, size::pick(6, 10)),
        (ProgramMode::Session, size::pick(2, 5)),
    ]);
}

#[test]
#[ignore = "make soak"]
fn soak_sixty_random_programs_find_nothing() {
    play_random_programs([(ProgramMode::Transaction, 40), (ProgramMode::Session, 20)]);
}

fn play_random_programs(counts: [(ProgramMode, u64); 2]) {
    let from = size::seed().wrapping_mul(1000);
    eprintln!("seeds from {from}");
    with_cluster(
        ClusterOptions { limit: Some(RANDOM_LIMIT), ..ClusterOptions::default() },
        async |cluster| {
            let mut arena = Testbed::make(cluster).await?;
            let mut wrong = Vec::new();
            for (mode, count) in counts {
                let plan = SessionsPlan {
                    seeds: from..from + count,
                    limit: Duration::MAX,
                    modes: vec![mode],
                    shrink_limit: SHRINK_LIMIT,
                    failures: 3,
                };
                let report = sessions::run(&mut arena, &plan).await?;
                eprintln!("{report}");
                wrong.extend(report.passed(&plan.modes).err().map(|why| format!("{why:#}")));
            }
            ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
            Ok(())
        },
    );
}

#[test]
#[ignore = "make test-all"]
fn switchovers_fail_no_statement() {
    switch_over_under_load(3);
}

#[test]
#[ignore = "make soak"]
fn soak_many_switchovers_fail_no_statement() {
    switch_over_under_load(15);
}

fn switch_over_under_load(switchovers: usize) {
    with_cluster(ClusterOptions::default(), async |cluster| {
        let ports: Vec<Endpoint> = cluster.nodes().iter().map(|node| node.app()).collect();
        let ledger =
            Ledger::begin(Writers::over(&ports, 4).styled(&Style::STATELESS).paced(Duration::from_millis(1)))
                .await?;
        for _ in 0..switchovers {
            ledger.progress(100, PROGRESS_LIMIT).await?;
            switch_over(cluster).await?;
        }
        ledger.progress(100, PROGRESS_LIMIT).await?;
        let verdict = ledger.end(&ports[0]).await?;
        eprintln!("{verdict}");
        verdict.verify()?;
        let told = verdict.failed_count() + verdict.unknown_count();
        ensure!(told == 0 && verdict.dropped.is_empty(), "errors at clients: {verdict}");
        Ok(())
    });
}

/// Clients that differ only in `application_name` share a pool of two backends.
async fn names_share(cluster: &Cluster) -> anyhow::Result<()> {
    set_pooling(cluster, ProgramMode::Transaction, 2).await?;
    let port = cluster.nodes()[0].client;
    let mut clients = Vec::new();
    for name in 0..6 {
        let mut config = Config::new();
        config.host("127.0.0.1").port(port).user("demo").password("demo").dbname("app");
        let (client, connection) = config.application_name(format!("service{name}")).connect(NoTls).await?;
        tokio::spawn(connection);
        clients.push(client);
    }
    let mut servers = BTreeSet::new();
    for _ in 0..5 {
        for (number, client) in clients.iter().enumerate() {
            let row =
                client.query_one("SELECT pg_backend_pid(), current_setting('application_name')", &[]).await?;
            let name: String = row.try_get(1)?;
            ensure!(name == format!("service{number}"), "service{number} is called {name}");
            servers.insert(row.try_get::<_, i32>(0)?);
        }
    }
    ensure!(
        servers.len() <= 2,
        "30 statements of 6 clients needed {} servers, with places for 2",
        servers.len()
    );
    Ok(())
}

async fn role_and_database_defaults(cluster: &Cluster) -> anyhow::Result<()> {
    set_pooling(cluster, ProgramMode::Transaction, 2).await?;
    let port = cluster.nodes()[0].app();
    let mut seen = Vec::new();
    for (whom, name, value) in
        [("ROLE demo", "statement_timeout", "7s"), ("DATABASE app", "lock_timeout", "8s")]
    {
        port.session().await?.run(&format!("ALTER {whom} SET {name} = '{value}'")).await?;
        // Give the node time to notice the change.
        tokio::time::sleep(Duration::from_secs(1)).await;
        let after = port.session().await?;
        seen.push((value, after.value(&format!("SHOW {name}")).await?));
        after.run(&format!("ALTER {whom} RESET {name}")).await?;
    }
    ensure!(seen.iter().all(|(value, seen)| seen.as_deref() == Some(*value)), "given, and seen: {seen:?}");
    Ok(())
}

async fn update_of_pg_settings(cluster: &Cluster) -> anyhow::Result<()> {
    set_pooling(cluster, ProgramMode::Session, 2).await?;
    let session = cluster.nodes()[0].app().session().await?;
    for which in ["name = 'synchronous_commit'", "name LIKE 'synch%commit'"] {
        // Refused or without an effect: either is right.
        let told = session.rows(&format!("UPDATE pg_settings SET setting = 'off' WHERE {which}")).await;
        let level = session.value("SHOW synchronous_commit").await?.context("a value")?;
        if !matches!(level.as_str(), "on" | "remote_apply") {
            bail!("synchronous_commit is {level} after an update of what {which}; told {told:?}");
        }
    }
    Ok(())
}
