//! The calls between regions by which a job replaces this cluster's region key.

use crate::context::GeoNode;
use crate::link::{CallFailure, RegionLink};
use crate::pairing::RegionProbe;
use crate::wire::{AnnounceKeys, RegionRefusal, printable};
use quorate_model::regions::{RegionCommand, RegionKeyStep, RegionSecret};
use quorate_model::roster::Fingerprint;
use quorate_model::{ClusterId, Command, Feature, Release, SqlError};
use quorate_partition_map::MapError;
use quorate_tasks::{NextRun, Task, TaskFuture};
use quorate_transport::region::RegionKey;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Longer than the other side needs for a proposal and for the confirmation of its nodes.
const STEP_DEADLINE: Duration = Duration::from_secs(30);
const REPEAT: &str = "Run ROTATE REGION KEY again when SHOW REGIONS shows every region as connected.";

/// The paired regions' answers to one step.
#[derive(Default)]
struct StepAnswers {
    clusters: Vec<ClusterId>,
    /// The names of the regions' nodes that have not confirmed the step.
    lagging: Vec<String>,
}

impl RegionLink {
    /// Refuses a rotation that could not end now.
    pub async fn check_rotation(&self) -> Result<(), SqlError> {
        let map = self.known();
        if map.regions.key.is_none() {
            return Err(
                SqlError::wrong_state("this cluster has no region key").hint("CREATE REGION makes one.")
            );
        }
        let probes = self.probe().await;
        for (name, region) in &map.regions.all {
            if region.0.peer.is_some() || region.0.invitation.is_none() {
                check_region(name, probes.get(name))?;
            }
        }
        Ok(())
    }

    /// Has every region accept the next key, and returns the step that changes to it.
    pub async fn offer_next_key(&self) -> Result<RegionKeyStep, SqlError> {
        let map = self.known();
        let keys = map.regions.key.as_ref().zip(map.next_region_key.as_ref());
        let (current, next) = keys.ok_or_else(|| SqlError::retry("the key has just changed").hint(REPEAT))?;
        let accepted_by = self.tell_keys(hash_of(current)?, Some(hash_of(next)?)).await?.clusters;
        Ok(RegionKeyStep::Use { key: next.clone(), accepted_by })
    }

    /// Has every region forget the keys before the current one.
    pub async fn confirm_key(&self) -> Result<(), SqlError> {
        let Some(hash) = self.known().regions.key.as_ref().map(hash_of).transpose()? else { return Ok(()) };
        // A node that lags here is only refused by the other regions until it has caught up.
        self.lagging_nodes().await;
        let lagging = self.tell_keys(hash, None).await?.lagging;
        if lagging.is_empty() {
            return Ok(());
        }
        let message =
            format!("the key is replaced, but {} may still accept the former one", lagging.join(", "));
        Err(SqlError::unknown_completion(message)
            .hint("Start or remove those nodes, and repeat the statement."))
    }

    async fn tell_keys(
        &self,
        current: Fingerprint,
        next: Option<Fingerprint>,
    ) -> Result<StepAnswers, SqlError> {
        let map = self.known();
        let mut answers = StepAnswers::default();
        for (name, region) in &map.regions.all {
            let Some(peer) = &region.0.peer else { continue };
            let stopped = |failure: CallFailure| {
                let message = format!(
                    "the rotation has stopped, and region \"{name}\" may still accept the former key"
                );
                SqlError::unavailable(message).detail(failure.to_string()).hint(REPEAT)
            };
            let nodes =
                self.ask(name, AnnounceKeys { current, next }, STEP_DEADLINE).await.map_err(stopped)?;
            answers.clusters.push(peer.cluster);
            answers.lagging.extend(nodes.iter().map(|node| format!("{} of {name}", printable(node))));
        }
        Ok(answers)
    }

    /// Answers a region that has proved the key `current`.
    pub async fn accept_keys(
        &self,
        current: Fingerprint,
        next: Option<Fingerprint>,
    ) -> Result<Vec<String>, RegionRefusal> {
        if let Err(error) = self.known().require(Some(Feature::AccessControl), "a new region key") {
            return Err(RegionRefusal::Refused(error.message));
        }
        let step =
            next.map_or(RegionKeyStep::Confirm(current), |next| RegionKeyStep::Accept { current, next });
        match self.record_step(step).await {
            Ok(()) => Ok(self.lagging_nodes().await),
            Err(MapError::Refused(why)) => Err(RegionRefusal::Refused(why.to_string())),
            Err(error) => Err(RegionRefusal::Unavailable(error.to_string())),
        }
    }

    async fn record_step(&self, step: RegionKeyStep) -> Result<(), MapError> {
        self.propose(Command::Region(RegionCommand::RotateKey(step))).await
    }

    /// Waits for this cluster's nodes, and names those whose maps stay behind.
    async fn lagging_nodes(&self) -> Vec<String> {
        let map = self.known();
        let nodes = map.nodes.keys().copied().filter(|node| !map.roster.removed.contains(node)).collect();
        self.map.lagging(nodes).await.into_iter().map(|node| map.name_of(node)).collect()
    }
}

fn hash_of(secret: &RegionSecret) -> Result<Fingerprint, SqlError> {
    RegionKey::load(secret).map(|key| key.hash).map_err(|error| SqlError::internal(error.to_string()))
}

fn check_region(name: &str, probe: Option<&RegionProbe>) -> Result<(), SqlError> {
    let because = |why: &str| format!("nothing was changed, because region \"{name}\" {why}");
    let needed = Feature::AccessControl.release();
    Err(match probe {
        Some(RegionProbe::Connected { version, .. }) if Release::of(version) >= needed => return Ok(()),
        Some(RegionProbe::Connected { version, .. }) => SqlError::wrong_state(because(&format!(
            "runs {version}"
        )))
        .hint(format!("Upgrade it to {needed} first, or drop all regions on both sides and pair again.")),
        Some(RegionProbe::Unreachable(why)) => {
            SqlError::unavailable(because("does not answer")).detail(why).hint(REPEAT)
        }
        Some(RegionProbe::Refused(why)) => SqlError::wrong_state(because("refuses the current key"))
            .detail(why)
            .hint("Drop the region on both sides, and pair again."),
        None => SqlError::wrong_state(because("is not paired yet"))
            .hint("Repeat CREATE REGION with the token, or drop the region."),
    })
}

/// Replaces this node's connections to other regions when a key has changed.
pub fn task(node: Arc<GeoNode>, stop: &CancellationToken) -> TaskFuture {
    let task = Task::new("geo.follow_keys").on_change("map", node.link.map.watch()).until(stop);
    let regions = node.map().regions.clone();
    task.repeat(regions, move |known| {
        let map = node.map();
        let is_retired = known.peers().any(|(_, peer)| map.regions.with_key(&peer.key).is_none());
        if is_retired || known.key != map.regions.key {
            node.link.close_idle();
            for database in map.databases.values().filter(|database| database.is_following()) {
                node.parts.sessions.reconnect_here(Some(database.id));
            }
        }
        *known = map.regions.clone();
        Box::pin(async { Ok(NextRun::OnTrigger) })
    })
}
