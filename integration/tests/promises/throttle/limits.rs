//! The limits that hit only who exceeds them.

use super::{LIMIT, Tenant};
use anyhow::{Context, ensure};
use futures::{StreamExt, TryStreamExt};
use quorate_integration::admin::AdminRow;
use quorate_integration::sql::expect_sqlstate;
use quorate_integration::throttling::Refusal;
use quorate_integration::{DEMO_DATABASE, wait};
use std::time::{Duration, Instant};
use tokio_postgres::NoTls;

pub async fn logins(tenant: &Tenant<'_>) -> anyhow::Result<()> {
    let [here, there] = &tenant.ports;
    let earlier = there.session().await?;
    tenant.set("sessions = 5").await?;
    // All at once, and through two nodes.
    let attempts = futures::future::join_all((0..12).map(|at| tenant.ports[at % 2].connect())).await;
    let (mut admitted, refused): (Vec<_>, Vec<_>) = attempts.into_iter().partition(Result::is_ok);
    ensure!(admitted.len() == 4, "{} sessions beside the earlier one", admitted.len());
    refused.into_iter().try_for_each(|attempt| Refusal::expect(attempt, "53300", "sessions").map(drop))?;
    ensure!(tenant.row("sessions").await?.context("no row")?.text("at_most")? == "5");
    drop(earlier);
    admitted.push(Ok(wait::until("a place is free again", LIMIT, async || Ok(here.connect().await)).await?));
    drop(admitted);

    tenant.set("logins_per_second = 2").await?;
    let began = Instant::now();
    let attempts = futures::future::join_all((0..40).map(|at| tenant.ports[at % 2].connect())).await;
    let (admitted, refused): (Vec<_>, Vec<_>) = attempts.into_iter().partition(Result::is_ok);
    let most = 2 + 2 * (began.elapsed().as_secs() as usize + 1);
    ensure!((1..=most).contains(&admitted.len()), "{} logins in {:?}", admitted.len(), began.elapsed());
    refused.into_iter().try_for_each(|attempt| Refusal::expect(attempt, "53400", "logins").map(drop))
}

pub async fn memory_and_files(tenant: &Tenant<'_>) -> anyhow::Result<()> {
    const GREEDY: &str = "SELECT length(repeat('x', 100000000))";
    const SPILLS: &str = "SELECT count(*) FROM generate_series(1, 500000)";
    tenant.set("sessions = 99").await?;
    let earlier = tenant.ports[0].session().await?;
    let postmaster = async || anyhow::Ok(tenant.admin.database(DEMO_DATABASE).await?.primary()?.pid);
    let before = postmaster().await?;
    tenant.set("session_memory = '32MB', temp_files = '2MB'").await?;
    for port in &tenant.ports {
        let session = port.session().await?;
        Refusal::expect(session.value(GREEDY).await, "53200", "session-memory")
            .context("a first statement")?;
        session.run("SELECT 1").await?;
    }
    for (sql, sqlstate) in [(GREEDY, "53200"), (SPILLS, "53400")] {
        wait::until("the limit reaches an open session", LIMIT, async || {
            Ok(expect_sqlstate(earlier.value(sql).await, sqlstate, sql))
        })
        .await?;
    }
    expect_sqlstate(earlier.value("SET temp_file_limit = -1").await, "42501", "raising it")?;
    // With its caches at the kernel's limit, PostgreSQL could not even abort, and would panic.
    let migration = "DO $$ BEGIN FOR i IN 1..2500 LOOP \
        EXECUTE format('CREATE TABLE h%s (id serial PRIMARY KEY, a text, b text, c timestamptz DEFAULT now())', i); END LOOP; END $$";
    tenant.set("session_memory = '16MB'").await?;
    let session = tenant.ports[1].session().await?;
    Refusal::expect(session.value(migration).await, "53200", "session-memory")?;
    session.run("SELECT 1").await?;
    tenant.set("sessions = 99").await?;
    for sql in [GREEDY, SPILLS] {
        wait::until("the limit is lifted", LIMIT, async || Ok(earlier.value(sql).await)).await?;
    }
    ensure!(postmaster().await? == before, "the instance ended");
    Ok(())
}

/// No machine is so slow that it would exceed a limit, so these bounds on time are safe.
pub async fn rates(tenant: &Tenant<'_>) -> anyhow::Result<()> {
    const MB: f64 = 1_048_576.0;
    tenant.set("log_rate = '2MB/s', output_rate = '2MB/s'").await?;
    for port in tenant.each_port() {
        let session = port.session().await?;
        session.run("CREATE TABLE IF NOT EXISTS paced (pad text)").await?;
        // The pipeline begins while the log is ahead, and never drains.
        for in_flight in [1, 8] {
            let start = session.value("SELECT pg_current_wal_insert_lsn()").await?.context("no position")?;
            let began = Instant::now();
            let insert =
                |_| session.run("INSERT INTO paced SELECT repeat('x', 1000) FROM generate_series(1, 50)");
            futures::stream::iter(0..120).map(insert).buffered(in_flight).try_collect::<()>().await?;
            let written = session.value(&format!("SELECT pg_current_wal_insert_lsn() - '{start}'")).await?;
            let written = written.context("no difference")?.parse::<f64>()? / MB;
            // The burst, and what the first requests of a pipeline write before any is acknowledged.
            ensure!(
                (5.5..2.0 * began.elapsed().as_secs_f64() + 1.5).contains(&written),
                "{written} MB of log in {:?}, {in_flight} in flight",
                began.elapsed()
            );
        }
        let began = Instant::now();
        ensure!(session.rows("SELECT repeat('x', 1024) FROM generate_series(1, 3072)").await?.len() == 3072);
        ensure!(began.elapsed() > Duration::from_secs(1), "3 MB of results in {:?}", began.elapsed());
    }
    let flush_after = tenant.ports[0].session().await?.value("SHOW backend_flush_after").await?;
    ensure!(flush_after.as_deref() == Some("256kB"), "pages are written after {flush_after:?}");
    // A pooled session's results count too, however small each is.
    tenant.pool("transaction").await?;
    let (session, began) = (tenant.ports[0].session().await?, Instant::now());
    for _ in 0..600 {
        session.run("SELECT repeat('x', 4096)").await?;
    }
    ensure!(began.elapsed() > Duration::from_secs(1), "2.4 MB of results in {:?}", began.elapsed());
    tenant.pool("session").await?;
    for resource in ["log-rate", "output-rate"] {
        tenant
            .until(resource, |row| row.number::<u64>("incidents").is_ok_and(|count| count > Some(0)))
            .await?;
    }
    tenant.ports[0].session().await?.run("DROP TABLE paced").await
}

/// While the log is ahead, a write waits before it runs. Only then can a cancel undo it.
pub async fn paced_writers(tenant: &Tenant<'_>) -> anyhow::Result<()> {
    // Without an objective the log is not watched. What is written right after a new one must count.
    tenant.admin.rows("ALTER DATABASE demo.app RESET ALL").await?;
    tokio::time::sleep(Duration::from_millis(250)).await;
    tenant.set("log_rate = '64kB/s'").await?;
    let (heavy, reader) = (tenant.ports[0].session().await?, tenant.ports[0].session().await?);
    heavy.run("CREATE TABLE lined (id int, pad text)").await?;
    let others = async {
        // Half a minute of debt.
        let is_charged = |row: &AdminRow| row.text("use").is_ok_and(|used| used.ends_with("MB/s"));
        tenant.until("log-rate", is_charged).await?;
        for port in &tenant.ports {
            let session = port.session().await?;
            let cancels = async {
                loop {
                    tokio::time::sleep(4 * wait::POLL).await;
                    session.client.cancel_token().cancel_query(NoTls).await?;
                }
            };
            tokio::select! {
                outcome = session.value("INSERT INTO lined VALUES (-1)") => drop(expect_sqlstate(outcome, "57014", "a waiting write")?),
                failed = cancels => return failed,
            }
        }
        ensure!(reader.value("SELECT count(*) FROM lined WHERE id < 0").await?.as_deref() == Some("0"));
        tenant.set("sessions = 99").await
    };
    let debt =
        "DO $$ BEGIN INSERT INTO lined SELECT 1, repeat('x', 1000) FROM generate_series(1, 20000); END $$";
    tokio::try_join!(heavy.run(debt), others)?;
    heavy.run("DROP TABLE lined").await
}

pub async fn transactions(tenant: &Tenant<'_>) -> anyhow::Result<()> {
    tenant.set("transaction_age = '1s'").await?;
    let too_old =
        tenant.ports.iter().flat_map(|port| [(port, true), (port, false)]).map(async |(port, is_idle)| {
            let session = port.session().await?;
            session.run("SET application_name = 'kept'").await?;
            session.run("BEGIN").await?;
            session.run("SELECT 1").await?;
            if is_idle {
                let (pid, other) = (
                    session.value("SELECT pg_backend_pid()").await?.context("no pid")?,
                    port.session().await?,
                );
                let sql = format!("SELECT pid FROM pg_stat_activity WHERE pid = {pid}");
                wait::until("the backend is ended", LIMIT, async || {
                    Ok(other.value(&sql).await?.map_or(Ok(()), Err))
                })
                .await?;
            }
            Refusal::expect(session.value("SELECT pg_sleep(50)").await, "53400", "transaction-age")?;
            expect_sqlstate(
                session.value("SELECT 1").await,
                "25P02",
                "a statement of the failed transaction",
            )?;
            session.run("ROLLBACK").await?;
            ensure!(session.value("SHOW application_name").await?.as_deref() == Some("kept"));
            Ok(())
        });
    futures::future::try_join_all(too_old).await?;

    tenant.set("transaction_log = '5MB', transaction_locks = 50").await?;
    let session = tenant.ports[1].session().await?;
    let locks = "SELECT count(pg_advisory_xact_lock(g)) FROM generate_series(1, 100) g; SELECT pg_sleep(50)";
    Refusal::expect(session.value(locks).await, "53400", "transaction-locks")?;
    session.run("CREATE TABLE large (pad text)").await?;
    let endless = "INSERT INTO large SELECT md5(generate_series(1, 100000000)::text)";
    Refusal::expect(session.value(endless).await, "53400", "transaction-log")?;
    session.run("DROP TABLE large").await
}

pub async fn processors(tenant: &Tenant<'_>) -> anyhow::Result<()> {
    if !tenant.has_cgroups().await? {
        return Ok(());
    }
    tenant.set("cpu = 0.1, cpu_max = 0.2").await?;
    let session = tenant.ports[1].session().await?;
    let backend = session.value("SELECT pg_backend_pid()").await?.context("no pid")?;
    let view = tenant.admin.database(DEMO_DATABASE).await?;
    let places = view.replicas.iter().map(|row| (row.pid.unwrap_or(0).to_string(), "-system".to_owned()));
    for (pid, group) in places.chain([(backend.clone(), format!("-sessions/{}", view.primary()?.replica))]) {
        let is_there = || {
            std::fs::read_to_string(format!("/proc/{pid}/cgroup")).is_ok_and(|groups| groups.contains(&group))
        };
        wait::until_true(&format!("{pid} is in {group}"), LIMIT, is_there).await?;
    }
    let ran = || {
        anyhow::Ok(
            std::fs::read_to_string(format!("/proc/{backend}/schedstat"))?
                .split(' ')
                .next()
                .unwrap_or_default()
                .parse::<f64>()?,
        )
    };
    let (before, began) = (ran()?, Instant::now());
    session.run("DO $$ BEGIN WHILE clock_timestamp() < now() + interval '2 s' LOOP END LOOP; END $$").await?;
    let cores = (ran()? - before) / began.elapsed().as_nanos() as f64;
    ensure!(cores < 0.3, "it used {cores} processors");
    Ok(())
}
