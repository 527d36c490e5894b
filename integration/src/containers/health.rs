//! Judges whether the containers form a whole cluster.

use super::engine::{self, docker};
use super::{ComposeCluster, ContainerState, HEAL_LIMIT, HTTP_PORT};
use crate::admin::{AdminClient, DatabaseView, ReplicaRow};
use crate::partial_faults::is_injected_damage;
use crate::{DEMO_DATABASE, copies, wait};
use anyhow::{Context, bail, ensure};
use futures::future::try_join_all;
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// A database of another logical server. Where it exists, it must be healthy and equal too.
pub const SECOND_DATABASE: &str = "second.shop";
/// Logins are not cheap, and polling must leave the processors to the nodes.
const REST: Duration = Duration::from_millis(200);

impl ComposeCluster {
    /// Waits until each of these nodes sees exactly them as living members, sees three healthy replicas in one epoch,
    /// and answers a client's query.
    pub async fn wait_whole(&self, nodes: &[&str]) -> anyhow::Result<DatabaseView> {
        let whole = wait::until("a whole cluster", HEAL_LIMIT, async || {
            let view = self.whole(nodes).await;
            if view.is_err() {
                tokio::time::sleep(REST).await;
            }
            view.map(Ok::<_, ()>)
        });
        let whole = whole.await;
        // The restart policy would hide a crash.
        for container in self.containers().await? {
            if container.restarts > 0 {
                ensure_no_panic(&container).await?;
                bail!("{} ended by itself and was restarted {} times", container.node, container.restarts);
            }
        }
        whole
    }

    async fn whole(&self, nodes: &[&str]) -> anyhow::Result<DatabaseView> {
        let mut agreed: Option<DatabaseView> = None;
        for node in nodes {
            let view = self.view_of(node, nodes).await.with_context(|| format!("as {node} sees it"))?;
            let epoch = &agreed.get_or_insert_with(|| view.clone()).row.epoch;
            ensure!(view.row.epoch == *epoch, "{node} is in epoch {}, others in {epoch}", view.row.epoch);
        }
        try_join_all(nodes.iter().map(async |node| self.app(node).session().await?.run("SELECT 1").await))
            .await?;
        agreed.context("no nodes")
    }

    async fn view_of(&self, node: &str, nodes: &[&str]) -> anyhow::Result<DatabaseView> {
        let admin = self.admin(node).await?;
        let mut members = Vec::new();
        for row in admin.rows("SHOW NODES").await? {
            members.push(format!("{} {} {}", row.text("node")?, row.text("state")?, row.text("membership")?));
        }
        members.sort();
        let expected: Vec<String> = nodes.iter().map(|name| format!("{name} alive member")).collect();
        ensure!(members == expected, "{members:?}");
        let views = databases(&admin).await?;
        for view in &views {
            ensure!(view.is_healthy_with(3), "{view:?}");
        }
        views.into_iter().next().context("no database")
    }

    /// Whether the daemon answers `/livez` on its published port within `limit`.
    pub async fn is_live(&self, node: &str, limit: Duration) -> bool {
        let ask = async {
            let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port(HTTP_PORT, node))).await?;
            stream.write_all(b"GET /livez HTTP/1.0\r\n\r\n").await?;
            let mut status = [0; 12];
            stream.read_exact(&mut status).await?;
            std::io::Result::Ok(status.ends_with(b" 200"))
        };
        matches!(tokio::time::timeout(limit, ask).await, Ok(Ok(true)))
    }

    /// Waits until all replicas hold the same ledger, and the same rows in every other table. Returns a line for each
    /// table. Writes must have stopped.
    pub async fn ledgers_agree(&self, nodes: &[&str]) -> anyhow::Result<String> {
        wait::until("three equal copies", HEAL_LIMIT, async || {
            self.whole(nodes).await?;
            let mut tables = Vec::new();
            for view in databases(&self.admin(nodes.first().context("no nodes")?).await?).await? {
                let mut digests = try_join_all(view.replicas.iter().map(|one| self.digest(one))).await?;
                digests.dedup();
                if digests.len() != 1 {
                    return Ok(Err(digests));
                }
                tables.extend(digests);
            }
            Ok(Ok(tables.join("\n")))
        })
        .await
    }

    /// Asks the replica itself, in its container.
    async fn digest(&self, replica: &ReplicaRow) -> anyhow::Result<String> {
        let container = self.container(&replica.node).await?;
        let socket = replica.socket.to_string_lossy();
        let psql = ["exec", &container.id, "psql", "-XAt", "-h", &socket, "-p", "5432", "-U", "quorate"];
        docker(&[&psql[..], &["-c", copies::TABLE_DIGESTS, &replica.database]].concat()).await
    }

    /// A replica that a fault has destroyed is rebuilt, and the cluster is whole again.
    pub async fn ensure_no_damage(&self, node: &str) -> anyhow::Result<()> {
        let ask = async || Ok(self.admin(node).await?.damage().await);
        let mut events = wait::until("the events", HEAL_LIMIT, ask).await?.into_iter();
        let damage =
            events.find(|event| !event.text("reason").is_ok_and(|reason| is_injected_damage(&reason)));
        damage.map_or(Ok(()), |event| bail!("a replica was damaged: {event:?}"))
    }

    /// The ends of the instances' logs in a container.
    pub async fn postgres_logs(container: &ContainerState) -> anyhow::Result<String> {
        let script = "find /var/lib/quorate -name postgres.log -exec tail -v -n 3000 {} +";
        docker(&["exec", &container.id, "sh", "-c", script]).await
    }

    pub async fn ensure_no_panics(&self) -> anyhow::Result<()> {
        try_join_all(self.containers().await?.iter().map(ensure_no_panic)).await.map(drop)
    }
}

/// The demo's database, and then the second and the server's own if they exist.
async fn databases(admin: &AdminClient) -> anyhow::Result<Vec<DatabaseView>> {
    let mut views = vec![admin.database(DEMO_DATABASE).await?];
    for name in admin.databases().await?.iter().map(|row| format!("{}.{}", row.server, row.database)) {
        if [SECOND_DATABASE, "demo.postgres"].contains(&name.as_str()) {
            views.push(admin.database(&name).await?);
        }
    }
    Ok(views)
}

pub(super) async fn ensure_no_panic(container: &ContainerState) -> anyhow::Result<()> {
    crate::panics::check_text(&container.node, &engine::log(&container.id, "all").await?)
}
