//! What this node records about itself in the map, beside its `NodeRecord`.

use super::NodeSettings;
use crate::config::Config;
use crate::isolation;
use crate::rotation::NodeSecrets;
use quorate_model::access::TLS_SETTING;
use quorate_model::{Command, CommandError, Facts, NodeId, PartitionMap, TlsRule, needs};
use quorate_partition_map::{MapError, MapHandle};
use quorate_reconfig_agent::instance::{Postgres, TenantUsers};
use quorate_tasks::{NextRun, Task, TaskResult, run_blocking, waiting};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const RETRY_PAUSE: Duration = Duration::from_millis(200);
const OFFERS_PAUSE: Duration = Duration::from_secs(15);

/// All facts of this node. Collected when the daemon starts.
pub(super) fn collect(config: &Config, plan: &NodeSettings, postgres: &Postgres) -> Facts {
    let mut facts = postgres.facts();
    facts.extend(postgres.offers());
    facts.extend(plan.file_settings.iter().map(|(setting, value)| (setting.file_fact(), value.to_string())));
    facts.extend(crate::governor::machine::facts(&plan.throttle, &plan.data_dir.join("replicas")));
    facts.extend(plan.secrets.facts());
    facts.extend(
        config.region_advertise.clone().map(|address| (quorate_geo::ADVERTISE_FACT.to_owned(), address)),
    );
    let is_exposed = [config.listen.client, config.listen.admin].iter().any(|port| !port.ip().is_loopback());
    let of_isolation = [
        (isolation::FAULTY_POSTGRES_FACT, isolation::faulty_postgres(postgres.versions())),
        (isolation::EXPOSED_FACT, if is_exposed { "yes" } else { "" }.to_owned()),
        (TLS_SETTING, plan.door.tls_rule.map_or("", TlsRule::name).to_owned()),
    ];
    facts.extend(
        of_isolation
            .into_iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(name, value)| (name.to_owned(), value)),
    );
    facts
}

/// Records how many users the logical servers have.
pub(super) fn add_users(users: &TenantUsers, facts: &mut Facts) {
    let fact = match users.count() {
        _ if !rustix::process::geteuid().is_root() => isolation::NOT_ROOT.to_owned(),
        0 => isolation::NO_USERS.to_owned(),
        count => count.to_string(),
    };
    if users.count() == 0 {
        tracing::warn!("the instances' user is {fact}");
    }
    facts.insert(isolation::USERS_FACT.to_owned(), fact);
}

/// For a cluster that was set up by hand, as `quorate init` does it for others. One that has had a server is not new.
pub(super) async fn configure_new_cluster(map: &MapHandle, stop: &CancellationToken) {
    let is_due = |map: Arc<PartitionMap>| map.last_id == 0 && map.cluster_tls().is_none();
    while is_due(map.last_known())
        && !stop.is_cancelled()
        && map.propose(isolation::new_cluster_settings()).await.is_err()
    {
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Records the facts before it returns.
pub(super) async fn register(
    map: &MapHandle,
    node: NodeId,
    facts: Facts,
    sources: (Arc<Postgres>, Arc<NodeSecrets>, TenantUsers),
    stop: &CancellationToken,
) {
    let mut with_facts = PartitionMap::clone(&map.last_known());
    with_facts.node_facts.insert(node, facts.clone());
    isolation::warnings(&with_facts, node).into_iter().for_each(|warning| tracing::warn!("{warning}"));
    if let Some(Err(refusal)) = stop.run_until_cancelled(propose(map, node, facts.clone())).await {
        tracing::error!(%refusal, "the map refused this node's facts");
    }
    let (postgres, secrets, users) = sources;
    Task::new("node.record_facts")
        .on_change("cluster key", secrets.cluster_keys.subscribe())
        .on_change("admin password", secrets.admin_password.subscribe())
        .every(OFFERS_PAUSE)
        .until(stop)
        .repeat(
            FactFollower { map: map.clone(), node, recorded: facts, postgres, secrets, users },
            |follower| Box::pin(follower.run()),
        )
        .spawn();
}

/// Neither an extension or a locale that is installed, nor a new secret or user needs a restart.
struct FactFollower {
    map: MapHandle,
    node: NodeId,
    recorded: Facts,
    postgres: Arc<Postgres>,
    secrets: Arc<NodeSecrets>,
    users: TenantUsers,
}

impl FactFollower {
    async fn run(&mut self) -> TaskResult {
        let postgres = self.postgres.clone();
        let mut facts = self.recorded.clone();
        facts.extend(run_blocking(move || postgres.offers()).await);
        facts.extend(self.secrets.facts());
        if self.users.count() > 0 {
            add_users(&self.users, &mut facts);
        }
        if facts != self.recorded {
            waiting("a majority", propose(&self.map, self.node, facts.clone())).await?;
            self.recorded = facts;
        }
        Ok(NextRun::OnTrigger)
    }
}

async fn propose(map: &MapHandle, node: NodeId, mut facts: Facts) -> Result<(), CommandError> {
    loop {
        if map.watch().borrow().node_facts.get(&node) == Some(&facts) {
            return Ok(());
        }
        match map.propose(Command::SetNodeFacts { node, facts: facts.clone() }).await {
            Ok(_) => return Ok(()),
            Err(MapError::Refused(refusal)) => {
                let count = facts.len();
                facts.retain(|name, _| !name.starts_with(needs::OFFERS_PREFIX));
                if facts.len() == count {
                    return Err(refusal);
                }
                tracing::warn!(%refusal, "this node's extensions and locales are not recorded; it counts as having all");
            }
            Err(error) => tracing::debug!(%error, "this node's facts are not recorded yet"),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
