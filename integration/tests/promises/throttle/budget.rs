//! A server's databases share its budget, wherever their primaries are, and its use is shown to tenant and operator.

use super::fairness::hogs;
use super::{LIMIT, Tenant};
use anyhow::{Context, ensure};
use futures::future::{join_all, try_join_all};
use quorate_integration::sql::sqlstate;
use quorate_integration::throttling::{Refusal, cpu_seconds, move_primary};
use quorate_integration::{DEMO_DATABASE, Endpoint, TestSession, wait};
use std::time::{Duration, Instant};

const MB: f64 = 1_048_576.0;

/// Each database through its primary's node.
struct Server<'a> {
    tenant: &'a Tenant<'a>,
    ports: [Endpoint; 2],
    sessions: [TestSession; 2],
}

pub async fn run(tenant: &Tenant<'_>, more: &Endpoint) -> anyhow::Result<()> {
    let server = Server::of(tenant, more.clone()).await?;
    server.cpus().await.context("CPUs")?;
    server.memory_and_files().await.context("memory and files")?;
    server.idle_memory().await.context("idle sessions")?;
    drop(server);
    move_primary(tenant.cluster, "demo.more", "n2").await?;
    let server = Server::of(tenant, tenant.ports[1].with_database("more")).await?;
    server.sessions().await.context("sessions")?;
    server.log_rate().await.context("the rate of WAL")?;
    server.storage().await.context("storage")?;
    server.daily_usage().await.context("daily usage")
}

impl<'a> Server<'a> {
    async fn of(tenant: &'a Tenant<'a>, more: Endpoint) -> anyhow::Result<Server<'a>> {
        let ports = [tenant.ports[0].clone(), more];
        Ok(Server { tenant, sessions: [ports[0].session().await?, ports[1].session().await?], ports })
    }

    /// Replaces the budget, and waits until both databases show it to the tenant.
    async fn set(&self, name: &str, value: &str, shown: &str) -> anyhow::Result<()> {
        let order =
            format!("ALTER SERVER demo RESET BUDGET; ALTER SERVER demo SET BUDGET ({name} = '{value}')");
        self.tenant.admin.rows(&order).await?;
        self.until_shown(name, &format!("at_most = {shown}")).await
    }

    async fn until_shown(&self, name: &str, condition: &str) -> anyhow::Result<()> {
        let sql = format!(
            "SELECT {condition}, u::text FROM information_schema.quorate_usage() u WHERE scope = 'server' AND name = '{name}'"
        );
        for session in &self.sessions {
            wait::until(&format!("the tenant sees {name} with {condition}"), LIMIT, async || {
                let rows = session.rows(&sql).await?;
                Ok(if rows.first().is_some_and(|row| row[0].as_deref() == Some("t")) {
                    Ok(())
                } else {
                    Err(rows)
                })
            })
            .await?;
        }
        Ok(())
    }

    async fn cpus(&self) -> anyhow::Result<()> {
        if !self.tenant.has_cgroups().await? {
            return Ok(());
        }
        self.set("cpu_max", "0.3", "0.3").await?;
        let (databases, ports) = ([DEMO_DATABASE.into(), "demo.more".into()], self.ports.each_ref());
        let measure = async {
            self.until_shown("cpu_max", "used > 0").await?;
            let (before, began) = (cpu_seconds(self.tenant.cluster, &databases).await?, Instant::now());
            tokio::time::sleep(Duration::from_secs(2)).await;
            let cores = (cpu_seconds(self.tenant.cluster, &databases).await? - before)
                / began.elapsed().as_secs_f64();
            ensure!(cores < 0.45, "they used {cores} CPUs");
            Ok(())
        };
        tokio::select! {
            failed = hogs(&ports, 1) => failed,
            measured = measure => measured,
        }
    }

    /// Each statement fits by itself. The larger one is stopped, and the other one, with less than half, goes on.
    async fn memory_and_files(&self) -> anyhow::Result<()> {
        let holds = |mb: u32, wait: &str| {
            format!("DO $$ DECLARE held text := repeat('x', {mb}000000); BEGIN PERFORM {wait}; END $$")
        };
        let spills = |rows: u32, wait: &str| format!("SELECT {wait} FROM generate_series(1, {rows}) LIMIT 1");
        let (sleeps, waits) = ("pg_sleep(50)", "pg_advisory_xact_lock(1)");
        let cases = [
            (
                "memory",
                "128MB",
                "128 * 2 ^ 20",
                [holds(50, sleeps), holds(18, waits)],
                "53200",
                "budget-memory",
            ),
            (
                "temp_files",
                "16MB",
                "16 * 2 ^ 20",
                [spills(900_000, sleeps), spills(500_000, waits)],
                "53400",
                "budget-temp-files",
            ),
        ];
        let holder = self.ports[1].session().await?;
        for (name, value, shown, [larger, smaller], code, resource) in cases {
            self.set(name, value, shown).await?;
            holder.run("SELECT pg_advisory_lock(1)").await?;
            let stopped = async {
                Refusal::expect(self.sessions[0].rows(&larger).await, code, resource)?;
                holder.run("SELECT pg_advisory_unlock(1)").await
            };
            tokio::try_join!(stopped, self.sessions[1].run(&smaller))?;
        }
        Ok(())
    }

    /// Idle sessions fill the budget, and logins resume once the governor has measured that they are gone.
    async fn idle_memory(&self) -> anyhow::Result<()> {
        self.set("memory", "64MB", "64 * 2 ^ 20").await?;
        let mut idle = Vec::new();
        let refused = loop {
            ensure!(idle.len() < 60, "60 idle sessions fit into 64 MB");
            match self.ports[idle.len() % 2].connect().await {
                Ok(session) => idle.push(session),
                refused => break refused,
            }
            tokio::time::sleep(Duration::from_millis(30)).await;
        };
        Refusal::expect(refused, "53200", "budget-memory")?;
        drop(idle);
        wait::until("logins resume", LIMIT, async || Ok(self.ports[0].connect().await)).await?;
        // The other database may not have been measured yet, and the next steps log in at once.
        self.set("memory", "1GB", "2 ^ 30").await
    }

    async fn sessions(&self) -> anyhow::Result<()> {
        self.set("sessions", "5", "5").await?;
        self.until_shown("sessions", "used = 2").await?;
        let ports = Vec::from_iter(
            self.tenant.ports.iter().flat_map(|port| [port.clone(), port.with_database("more")]),
        );
        let attempts = join_all(ports.iter().cycle().take(12).map(Endpoint::connect)).await;
        let (admitted, refused): (Vec<_>, Vec<_>) = attempts.into_iter().partition(Result::is_ok);
        ensure!(admitted.len() == 3, "{} sessions beside the two earlier ones", admitted.len());
        refused
            .into_iter()
            .try_for_each(|attempt| Refusal::expect(attempt, "53300", "budget-sessions").map(drop))?;
        let rows = self.tenant.admin.rows("SHOW SERVER demo").await?;
        let column = |name| {
            Vec::from_iter(rows.iter().map(|row| row.optional(name).ok().flatten().unwrap_or_default()))
        };
        ensure!(
            column("database") == ["app", "more", "(total)", "(budget)"]
                && column("primary")[..2] == ["n1", "n2"],
            "{rows:?}"
        );
        ensure!(column("sessions")[2..] == ["5", "5"], "{rows:?}");
        drop(admitted);
        wait::until("a place is free again", LIMIT, async || Ok(ports[1].connect().await)).await.map(drop)
    }

    /// No machine is so slow that it would exceed the rate, so the bound on time is safe.
    async fn log_rate(&self) -> anyhow::Result<()> {
        self.set("log_rate", "2MB/s", "2 * 2 ^ 20").await?;
        let began = Instant::now();
        let write = async |session: &TestSession| {
            session.run("CREATE TABLE bulk (pad text)").await?;
            for _ in 0..100 {
                session.run("INSERT INTO bulk SELECT repeat('x', 1000) FROM generate_series(1, 50)").await?;
            }
            anyhow::Ok(())
        };
        try_join_all(self.sessions.iter().map(write)).await?;
        ensure!(began.elapsed() > Duration::from_millis(3_500), "10 MB of WAL in {:?}", began.elapsed());
        Ok(())
    }

    async fn storage(&self) -> anyhow::Result<()> {
        self.set("storage", "48MB", "48 * 2 ^ 20").await?;
        let fill = async |session: &TestSession| loop {
            match session.rows("INSERT INTO bulk SELECT repeat('x', 1000) FROM generate_series(1, 100)").await
            {
                Ok(_) => tokio::time::sleep(Duration::from_millis(10)).await,
                Err(error) => {
                    let message = error.as_db_error().context("no message")?.message();
                    ensure!(
                        message.contains("server demo has") && message.contains("budget of 48MB"),
                        "{message}"
                    );
                    if sqlstate(&error) != Some("40003") {
                        Refusal::expect::<()>(Err(error), "53100", "budget-storage")?;
                        let size = session.value("SELECT pg_database_size(current_database())").await?;
                        return Ok(size.context("no size")?.parse::<f64>()? / MB);
                    }
                }
            }
        };
        let total: f64 = try_join_all(self.sessions.iter().map(fill)).await?.into_iter().sum();
        ensure!((43.0..60.0).contains(&total), "they have {total} MB");
        let admin = quorate_integration::AdminClient::endpoint(self.tenant.cluster.node("n1")?.admin)
            .session()
            .await?;
        admin.run("ALTER SERVER demo SET BUDGET (storage = '40MB')").await?;
        ensure!(
            admin.notices().iter().any(|notice| notice.message().contains("already beyond")),
            "{:?}",
            admin.notices()
        );
        self.until_shown("storage", "used > 43 * 2 ^ 20").await?;
        self.sessions[0].run("DROP DATABASE more WITH (FORCE)").await?;
        wait::until("writes resume", LIMIT, async || {
            Ok(self.sessions[0].rows("INSERT INTO bulk VALUES ('')").await)
        })
        .await
        .map(drop)
    }

    async fn daily_usage(&self) -> anyhow::Result<()> {
        for (column, above, below) in [
            ("cpu_s", 0.5, f64::MAX),
            ("session_hours", 0.0, f64::MAX),
            ("transactions", 200.0, f64::MAX),
            ("wal_bytes", 25.0 * MB, 100.0 * MB),
            ("bytes_received", 14_000.0, f64::MAX),
        ] {
            let used = self.tenant.admin.usage(column).await?;
            ensure!(above < used && used < below, "{column} is {used}");
        }
        Ok(())
    }
}
