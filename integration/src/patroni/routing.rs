//! What applications reach Patroni through: a PgBouncer on each node, and one HAProxy that asks the nodes who leads.

use super::{HEAL_LIMIT, Patroni, Times};
use crate::plain_postgres::{self, as_account};
use crate::sql::Endpoint;
use crate::{binaries, driver, ports, proxies, wait};
use anyhow::{Context, ensure};

/// PgBouncer's name for `app` with transaction pooling.
pub const POOLED_DATABASE: &str = "app_pooled";

/// A proxy's port and process.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProxyProcess {
    pub port: u16,
    pub pid: u32,
}

#[derive(Debug)]
pub(super) struct Routing {
    /// One for each node.
    pgbouncers: Vec<ProxyProcess>,
    haproxy: ProxyProcess,
    statistics_port: u16,
    pgbouncer_settings: String,
    /// Given the password instead, PgBouncer would derive the key at each login.
    verifier: String,
}

impl Patroni {
    /// With `tls`, clients may use TLS, and the standbys do.
    pub async fn start_routing(&mut self, tls: bool) -> anyhow::Result<()> {
        // The slower checks are those of Patroni's sample file. PgBouncer's default retry is after 15 s.
        let (checks, retry) = match self.times == Times::MINIMUM {
            true => ("inter 250ms fall 1 rise 1", "server_login_retry = 0.1\n"),
            false => ("inter 3s fall 3 rise 2", ""),
        };
        let pgbouncer_settings =
            retry.to_owned() + &if tls { self.enable_tls().await? } else { String::new() };
        let mut backend = format!(
            "  option httpchk GET /primary\n  default-server {checks} on-marked-down shutdown-sessions\n"
        );
        let mut pgbouncers = Vec::new();
        for node in &self.nodes {
            let port = ports::free_one()?;
            backend += &format!("  server {} 127.0.0.1:{port} check port {}\n", node.name, node.rest);
            pgbouncers.push(ProxyProcess { port, pid: 0 });
        }
        let (port, statistics_port) = (ports::free_one()?, ports::free_one()?);
        backend +=
            &format!("listen statistics\n  mode http\n  bind 127.0.0.1:{statistics_port}\n  stats uri /");
        let haproxy = ProxyProcess { port, pid: proxies::haproxy(&self.directory, port, &backend)? };
        let verifier = self
            .as_superuser()
            .await?
            .value("SELECT rolpassword FROM pg_authid WHERE rolname = 'demo'")
            .await?;
        let verifier = verifier.context("demo has no password")?;
        self.routing = Some(Routing { pgbouncers, haproxy, statistics_port, pgbouncer_settings, verifier });
        (0..self.nodes.len()).try_for_each(|i| self.start_pgbouncer(i))?;
        self.wait_routed().await.map(drop)
    }

    /// Returns PgBouncer's settings.
    async fn enable_tls(&self) -> anyhow::Result<String> {
        let mut last = String::new();
        for node in &self.nodes {
            let [key, certificate] = ["key.pem", "certificate.pem"].map(|name| node.directory.join(name));
            let mut openssl = as_account(&binaries::system("openssl")?);
            openssl.args(
                "req -x509 -nodes -subj /CN=localhost -newkey ec -pkeyopt ec_paramgen_curve:P-256".split(' '),
            );
            plain_postgres::run(openssl.arg("-keyout").arg(&key).arg("-out").arg(&certificate))?;
            let (key, certificate) = (key.display(), certificate.display());
            let session = Endpoint::new(node.postgres, "postgres", "demo", "postgres").session().await?;
            for setting in [
                format!("ssl_key_file = '{key}'"),
                format!("ssl_cert_file = '{certificate}'"),
                "ssl = on".into(),
            ] {
                session.run(&format!("ALTER SYSTEM SET {setting}")).await?;
            }
            session.run("SELECT pg_reload_conf()").await?;
            last = format!(
                "client_tls_sslmode = allow\nclient_tls_key_file = {key}\nclient_tls_cert_file = {certificate}"
            );
        }
        let leader = self.as_superuser().await?;
        wait::until("both standbys with TLS", HEAL_LIMIT, async || {
            let streams = "FROM pg_stat_replication JOIN pg_stat_ssl USING (pid)";
            leader.run(&format!("SELECT pg_terminate_backend(pid) {streams} WHERE NOT ssl")).await?;
            let count = leader.value(&format!("SELECT count(*) {streams} WHERE ssl")).await?;
            Ok(if count.as_deref() == Some("2") { Ok(()) } else { Err(count) })
        })
        .await?;
        Ok(last)
    }

    /// It runs in the node's directory, and so dies with the node.
    pub(super) fn start_pgbouncer(&mut self, i: usize) -> anyhow::Result<()> {
        let (Some(routing), node) = (&mut self.routing, &self.nodes[i]) else { return Ok(()) };
        let server = format!("host={} port={} dbname=app", node.directory.display(), node.postgres);
        let databases = format!("app = {server}\n{POOLED_DATABASE} = {server} pool_mode=transaction");
        let pgbouncer = &mut routing.pgbouncers[i];
        pgbouncer.pid = proxies::pgbouncer(
            &node.directory,
            pgbouncer.port,
            &routing.verifier,
            &databases,
            &routing.pgbouncer_settings,
        )?;
        Ok(())
    }

    /// Waits until the cluster is healthy and HAProxy sends clients only to the leader, whose name it returns.
    pub async fn wait_routed(&self) -> anyhow::Result<String> {
        let routing = self.routing.as_ref().context("HAProxy was not started")?;
        wait::until("HAProxy leads to the leader", HEAL_LIMIT, async || {
            let leader = self.wait_healthy().await?;
            let (_, table) = driver::http_get(routing.statistics_port, "/;csv").await?;
            let up = servers_up(&table);
            ensure!(up == [leader.as_str()], "{leader} leads, and HAProxy uses {up:?}");
            Ok(Endpoint::new(routing.haproxy.port, "demo", "demo", "app").session().await.map(|_| leader))
        })
        .await
    }

    /// HAProxy, and the PgBouncer of that node.
    pub fn proxies(&self, name: &str) -> anyhow::Result<(ProxyProcess, ProxyProcess)> {
        let routing = self.routing.as_ref().context("HAProxy was not started")?;
        Ok((routing.haproxy, routing.pgbouncers[self.index(name)?]))
    }
}

/// Reads HAProxy's statistics, whose columns 0, 1 and 17 are the section, the server and its status.
fn servers_up(table: &str) -> Vec<&str> {
    let rows = table.lines().map(|line| line.split(',').collect::<Vec<_>>());
    let up =
        rows.filter(|row| row[0] == "primary" && row.get(17).is_some_and(|status| status.starts_with("UP")));
    up.map(|row| row[1]).filter(|server| *server != "BACKEND").collect()
}
