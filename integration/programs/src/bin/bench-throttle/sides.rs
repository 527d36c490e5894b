//! The setups. Each commits on a primary and one of two standbys.

use crate::unit::ServiceGroup;
use crate::{noise, quiet};
use anyhow::{Context, anyhow};
use quorate_integration::disks::{DiskFiller, LoopDisks};
use quorate_integration::operations::OPERATION_LIMIT;
use quorate_integration::plain_postgres::PlainCluster;
use quorate_integration::process::{self, OsProcess};
use quorate_integration::throttling::{add_database, create_tenant, move_primary};
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, Endpoint, binaries, cluster_settings, ports, service, wait,
};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub const TENANTS: [&str; 4] = ["noisy", "a", "b", "c"];
/// The node of all primaries.
pub const NODE: &str = "n1";
const MAX_CONNECTIONS: u64 = 250;
/// What a disk has left for each instance on it when the noise begins.
const LEFT_BYTES: u64 = 250 << 20;
const LIMIT: Duration = Duration::from_secs(180);

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Side {
    Objectives,
    NoSettings,
    TenDatabases,
    NoCgroups,
    Unthrottled,
    Pgbouncer,
}

impl Side {
    pub const ALL: [Side; 6] = [
        Side::Objectives,
        Side::NoSettings,
        Side::TenDatabases,
        Side::NoCgroups,
        Side::Unthrottled,
        Side::Pgbouncer,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Side::Objectives => "Quorate, with tiers",
            Side::NoSettings => "Quorate, no settings",
            Side::TenDatabases => "Quorate, one tenant with ten databases",
            Side::NoCgroups => "Quorate, no settings and no cgroups",
            Side::Unthrottled => "Quorate, no throttling",
            Side::Pgbouncer => "PgBouncer",
        }
    }
}

enum Servers {
    Quorate(Box<Cluster>),
    /// In the order in which they must end.
    Plain(PlainCluster, Option<LoopDisks>, tempfile::TempDir),
}

pub struct Setup {
    pub tenants: [Endpoint; 4],
    /// All databases of the first tenant.
    pub noisy: Vec<Endpoint>,
    servers: Servers,
    small_disks: Vec<(PathBuf, u64)>,
    _unit: ServiceGroup,
}

impl Setup {
    /// `None` if small disks cannot be mounted.
    pub async fn start(side: Side, on_small_disks: bool, objective: &str) -> anyhow::Result<Option<Setup>> {
        let unit = ServiceGroup::enter();
        let (servers, mut tenants, small_disks) = match side {
            Side::Pgbouncer => plain(on_small_disks).await?,
            _ => quorate(side, objective, on_small_disks).await?,
        };
        unit.leave()?;
        for (at, tenant) in tenants.iter().enumerate() {
            let session =
                wait::until("a tenant's database", LIMIT, async || Ok(tenant.session().await)).await?;
            session.run(if (1..TENANTS.len()).contains(&at) { quiet::SCHEMA } else { noise::SCHEMA }).await?;
        }
        let noisy = [vec![tenants[0].clone()], tenants.split_off(TENANTS.len())].concat();
        let tenants = tenants.try_into().map_err(|_| anyhow!("four tenants"))?;
        let is_usable = on_small_disks != small_disks.is_empty();
        Ok(is_usable.then_some(Setup { tenants, noisy, servers, small_disks, _unit: unit }))
    }

    pub fn cluster(&self) -> Option<&Cluster> {
        match &self.servers {
            Servers::Quorate(cluster) => Some(cluster),
            Servers::Plain(..) => None,
        }
    }

    pub fn noisy_names(&self) -> Vec<String> {
        self.noisy.iter().map(|port| format!("{}.{}", TENANTS[0], port.database)).collect()
    }

    /// Undoes what the last noise did: its statements, rows and dirty pages, its throttling, and any failover.
    pub async fn settle(&self) -> anyhow::Result<()> {
        const OTHERS: &str = "SELECT count(pg_cancel_backend(pid)) FROM pg_stat_activity \
            WHERE datname = current_database() AND usename = user AND state = 'active' AND pid <> pg_backend_pid()";
        for database in &self.noisy {
            wait::until("the noise has ended", LIMIT, async || {
                let session = database.session().await?;
                let others = session.value(OTHERS).await?;
                if others.as_deref() != Some("0") {
                    return Ok(Err(others));
                }
                session.run("TRUNCATE bulk; INSERT INTO bulk VALUES (0, '')").await.map(Ok)
            })
            .await?;
        }
        if let Some(cluster) = self.cluster() {
            for name in self.noisy_names().into_iter().chain(TENANTS.map(|name| format!("{name}.{name}"))) {
                move_primary(cluster, &name, NODE).await?;
            }
        }
        rustix::fs::sync();
        Ok(())
    }

    pub async fn postmasters(&self) -> anyhow::Result<Vec<OsProcess>> {
        Ok(match &self.servers {
            Servers::Quorate(cluster) => cluster
                .admin()
                .await?
                .replicas()
                .await?
                .iter()
                .filter_map(|row| OsProcess::of(row.pid?))
                .collect(),
            Servers::Plain(plain, ..) => {
                process::under(plain.sockets()).into_iter().filter(|p| p.command.contains(" -D ")).collect()
            }
        })
    }

    pub fn fill_disks(&self) -> anyhow::Result<Vec<DiskFiller>> {
        self.small_disks.iter().map(|(place, left)| DiskFiller::leave(place, *left)).collect()
    }

    pub async fn stop(self) -> anyhow::Result<()> {
        match self.servers {
            Servers::Quorate(cluster) => cluster.stop().await,
            Servers::Plain(plain, disks, directory) => {
                service::remove(plain.sockets());
                drop((plain, disks, directory));
                Ok(())
            }
        }
    }
}

type Started = (Servers, Vec<Endpoint>, Vec<(PathBuf, u64)>);

async fn quorate(side: Side, objective: &str, disks: bool) -> anyhow::Result<Started> {
    let mut cluster = Cluster::start(ClusterOptions { nodes: 3, disks, ..ClusterOptions::default() }).await?;
    cluster
        .admin()
        .await?
        .run_operation(&format!("DROP DATABASE {DEMO_DATABASE} PURGE"), OPERATION_LIMIT)
        .await?;
    cluster.admin().await?.rows(&format!("ALTER CLUSTER SET max_connections = {MAX_CONNECTIONS}")).await?;
    cluster_settings::wait_for(&cluster, "max_connections", MAX_CONNECTIONS, "applied").await?;
    match side {
        Side::Unthrottled => cluster.configure(&[("cycle", "false"), ("shares", "false")]).await?,
        Side::NoCgroups => cluster.configure(&[("cgroups", "false")]).await?,
        _ => {}
    }
    let mut tenants = Vec::new();
    for name in TENANTS {
        tenants.push(create_tenant(&cluster, name, NODE).await.context(name)?);
        if side == Side::Objectives {
            cluster.admin().await?.rows(&format!("ALTER SERVER {name} SET ({objective})")).await?;
        }
    }
    for number in (2..=10).filter(|_| side == Side::TenDatabases) {
        tenants.push(add_database(&cluster, TENANTS[0], &format!("noisy{number}"), NODE).await?);
    }
    let small = cluster
        .nodes()
        .iter()
        .filter(|_| cluster.has_disks())
        .map(|node| (node.data_dir.clone(), LEFT_BYTES))
        .collect();
    Ok((Servers::Quorate(Box::new(cluster)), tenants, small))
}

/// Transaction pooling with PgBouncer's default pool size, which lets 20 statements of a tenant run.
async fn plain(on_small_disk: bool) -> anyhow::Result<Started> {
    let directory = tempfile::Builder::new().prefix("qt-").tempdir_in("/tmp")?;
    std::fs::set_permissions(directory.path(), std::fs::Permissions::from_mode(0o755))?;
    let place = directory.path().join("disk");
    let disks =
        if on_small_disk { LoopDisks::mount(directory.path(), std::slice::from_ref(&place))? } else { None };
    let parent: &Path = if disks.is_some() { &place } else { directory.path() };
    let settings = [("max_connections", MAX_CONNECTIONS.to_string()), ("shared_buffers", "256MB".to_owned())];
    let plain =
        PlainCluster::start_in(parent, &settings.map(|(name, value)| (name.to_owned(), value))).await?;
    for name in TENANTS {
        plain.sql("postgres", &format!("CREATE DATABASE {name} OWNER demo"))?;
    }
    let (port, home) = (ports::free_one()?, plain.sockets());
    let (users, file) = (home.join("users.txt"), home.join("pgbouncer.ini"));
    // From a plain password PgBouncer would derive the secret anew for every login.
    let secret = plain.sql("postgres", "SELECT rolpassword FROM pg_authid WHERE rolname = 'demo'")?;
    std::fs::write(&users, format!("\"demo\" \"{}\"\n", secret.trim()))?;
    let config = format!(
        "[databases]\n* = host={} port={}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n\
         auth_type = scram-sha-256\nauth_file = {}\npool_mode = transaction\nmax_client_conn = 1000\nlog_connections = 0\n\
         log_disconnections = 0\n",
        home.display(),
        plain.port,
        users.display(),
    );
    std::fs::write(&file, config)?;
    service::spawn(
        &binaries::system("pgbouncer")?,
        &["-q".into(), file.display().to_string()],
        home,
        &home.join("pgbouncer.log"),
    )?;
    let tenants = TENANTS.map(|name| Endpoint::new(port, "demo", "demo", name)).to_vec();
    let small = disks.iter().map(|_| (place.clone(), 2 * LEFT_BYTES)).collect();
    Ok((Servers::Plain(plain, disks, directory), tenants, small))
}
