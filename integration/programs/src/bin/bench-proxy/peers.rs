//! The routes under comparison, including PgBouncer and HAProxy in front of plain PostgreSQL.

use anyhow::Context;
use quorate_integration::admin::AdminClient;
use quorate_integration::plain_postgres::{self, PlainCluster};
use quorate_integration::{DEMO_DATABASE, Endpoint, ports, process, proxies, service, wait};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;

const START_LIMIT: Duration = Duration::from_secs(20);
const PGBOUNCER: &str = "PgBouncer, session";
const PGBOUNCER_TRANSACTION: &str = "PgBouncer, transaction";
const HAPROXY: &str = "HAProxy";
/// Settings that affect query speed. They are copied from Quorate to plain PostgreSQL.
const SETTINGS: [&str; 6] =
    ["shared_buffers", "work_mem", "jit", "autovacuum", "huge_pages", "max_worker_processes"];

/// One route from a client to PostgreSQL.
pub struct BenchRoute {
    pub name: &'static str,
    pub port: Endpoint,
    /// The proxy's processes.
    pids: Vec<u32>,
    /// For Quorate: the admin port, and the pool mode to set there.
    pool: Option<(Endpoint, &'static str)>,
}

/// Enough for the clients and for the idle backends that pools keep.
pub const MAX_CONNECTIONS: u64 = 600;

impl BenchRoute {
    pub fn new(name: &'static str, port: Endpoint, pids: &[u32]) -> BenchRoute {
        BenchRoute { name, port, pids: pids.to_vec(), pool: None }
    }

    /// `admin` is the admin port of the same node.
    pub fn quorate(
        name: &'static str,
        port: Endpoint,
        admin: u16,
        mode: &'static str,
        pids: &[u32],
    ) -> BenchRoute {
        BenchRoute { pool: Some((AdminClient::endpoint(admin), mode)), ..BenchRoute::new(name, port, pids) }
    }

    /// Sets the pool mode.
    pub async fn prepare(&self) -> anyhow::Result<()> {
        let Some((admin, mode)) = &self.pool else { return Ok(()) };
        let admin = admin.session().await?;
        admin.run(&format!("ALTER DATABASE {DEMO_DATABASE} SET pool_mode = '{mode}'")).await?;
        // SHOW makes this node catch up with the leader's map.
        admin.run("SHOW DATABASES").await
    }

    pub fn is_quorate(&self) -> bool {
        self.pool.is_some()
    }

    pub fn has_pool(&self) -> bool {
        self.name == PGBOUNCER_TRANSACTION
            || self.pool.as_ref().is_some_and(|(_, mode)| *mode == "transaction")
    }

    /// The proxy's `RssAnon` (proc(5)), in bytes.
    pub fn memory(&self) -> anyhow::Result<u64> {
        let of = |pid: &u32| {
            let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
            let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).context("no RssAnon")?;
            let kib: u64 = line.trim().trim_end_matches(" kB").parse()?;
            Ok(kib * 1024)
        };
        self.pids.iter().map(of).sum()
    }

    /// Memory growth is meaningful for one process only: of two, one may free what the other allocates.
    pub fn is_one_process(&self) -> bool {
        self.pids.len() == 1
    }

    pub fn has_proxy(&self) -> bool {
        !self.pids.is_empty()
    }

    /// PgBouncer before 1.21 does not support prepared statements with transaction pooling.
    pub fn supports_prepared(&self) -> bool {
        self.name != PGBOUNCER_TRANSACTION
    }

    /// CPU time that the proxy has used so far.
    pub fn cpu(&self) -> anyhow::Result<Duration> {
        process::cpu_time(&self.pids)
    }
}

pub async fn settings_of(port: &Endpoint) -> anyhow::Result<Vec<(String, String)>> {
    let mut settings = plain_postgres::settings_of(port, &SETTINGS).await?;
    settings.push(("max_connections".to_owned(), MAX_CONNECTIONS.to_string()));
    Ok(settings)
}

struct Proxy {
    name: &'static str,
    port: u16,
    pid: u32,
}

pub struct Proxies {
    directory: PathBuf,
    all: Vec<Proxy>,
}

impl Proxies {
    pub async fn start(plain: &PlainCluster) -> anyhow::Result<Proxies> {
        let directory = tempfile::Builder::new().prefix("qpx-").tempdir_in("/tmp")?.keep();
        std::fs::set_permissions(&directory, std::fs::Permissions::from_mode(0o755))?;
        let mut proxies = Proxies { directory, all: Vec::new() };
        proxies.pgbouncer(plain, PGBOUNCER, "session", 210)?;
        proxies.pgbouncer(plain, PGBOUNCER_TRANSACTION, "transaction", 20)?;
        proxies.haproxy(plain)?;
        for proxy in &proxies.all {
            let port = Endpoint::new(proxy.port, "demo", "demo", "app");
            wait::until(proxy.name, START_LIMIT, async || Ok(port.session().await.map(drop))).await?;
        }
        Ok(proxies)
    }

    pub fn sides(&self) -> Vec<BenchRoute> {
        let port = |port| Endpoint::new(port, "demo", "demo", "app");
        self.all.iter().map(|proxy| BenchRoute::new(proxy.name, port(proxy.port), &[proxy.pid])).collect()
    }

    /// PgBouncer connects through the Unix socket, as Quorate does.
    fn pgbouncer(
        &mut self,
        plain: &PlainCluster,
        name: &'static str,
        mode: &str,
        pool: u32,
    ) -> anyhow::Result<()> {
        let port = ports::free_one()?;
        let database = format!("app = host={} port={} dbname=app", plain.sockets().display(), plain.port);
        let settings = format!("pool_mode = {mode}\ndefault_pool_size = {pool}\nmax_client_conn = 12000");
        let pid = proxies::pgbouncer(&self.directory, port, "demo", &database, &settings)?;
        self.all.push(Proxy { name, port, pid });
        Ok(())
    }

    fn haproxy(&mut self, plain: &PlainCluster) -> anyhow::Result<()> {
        let port = ports::free_one()?;
        let pid = proxies::haproxy(&self.directory, port, &format!("  server s 127.0.0.1:{}", plain.port))?;
        self.all.push(Proxy { name: HAPROXY, port, pid });
        Ok(())
    }
}

impl Drop for Proxies {
    fn drop(&mut self) {
        service::remove(&self.directory);
    }
}
