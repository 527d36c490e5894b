//! What this node records about itself in the map, beside its `NodeRecord`.

use super::NodeSettings;
use quorate_model::{Command, Facts, NodeId, Release};
use quorate_partition_map::{MapError, MapHandle};
use quorate_reconfig_agent::instance::Postgres;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// All facts of this node. Collected once, when the daemon starts.
pub(super) fn collect(plan: &NodeSettings, postgres: &Postgres) -> Facts {
    let mut facts = postgres.facts();
    facts.extend(plan.file_settings.iter().map(|(setting, value)| (setting.file_fact(), value.to_string())));
    facts.extend(crate::governor::machine::facts(&plan.throttle, &plan.data_dir.join("replicas")));
    facts
}

/// Records the facts before it returns if every node runs 0.3, and otherwise in the background once they do.
pub(super) async fn register(map: &MapHandle, node: NodeId, facts: Facts, stop: &CancellationToken) {
    let understood = map.watch().borrow().all_understand(Release::V0_3);
    let work = stop.clone().run_until_cancelled_owned(propose(map.clone(), node, facts));
    if understood {
        work.await;
    } else {
        tokio::spawn(work);
    }
}

async fn propose(map: MapHandle, node: NodeId, facts: Facts) {
    let mut watch = map.watch();
    loop {
        let understood = watch.wait_for(|map| map.all_understand(Release::V0_3)).await.map(|map| map.clone());
        if understood.ok().is_none_or(|map| map.node_facts.get(&node) == Some(&facts)) {
            return;
        }
        match map.propose(Command::SetNodeFacts { node, facts: facts.clone() }).await {
            Ok(_) => return,
            Err(MapError::Refused(refusal)) => {
                return tracing::error!(%refusal, "the map refused this node's facts");
            }
            Err(error) => tracing::debug!(%error, "this node's facts are not recorded yet"),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
