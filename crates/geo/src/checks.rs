//! What keeps this region from following a server, or from taking it over.

use crate::context::GeoNode;
use crate::progress::{NodeProgress, gather};
use quorate_fleet::{Layout, SpecialNeeds};
use quorate_model::regions::news::{DatabaseManifest, ServerManifest, ServerNews};
use quorate_model::{
    Configuration, Database, DatabaseName, Facts, Lsn, NodeId, PartitionMap, ServerId, needs, objective,
    postgres, settings,
};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long the copies get to receive the WAL up to an end.
pub const CATCH_UP_LIMIT: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(10);
/// Clients would wait for a longer replay.
const MAX_REPLAY_LAG_MS: u64 = 5_000;

fn own_settings(database: &DatabaseManifest) -> Facts {
    let own = |(name, value): (&String, &String)| {
        Some((name.strip_prefix(objective::FACT_PREFIX)?.to_owned(), value.clone()))
    };
    database.facts.iter().filter_map(own).collect()
}

/// The nodes for the copies of a database, or what it needs.
pub fn place(
    layout: &Layout<'_>,
    (server, manifest): (&str, &ServerManifest),
    database: &DatabaseManifest,
    size_bytes: u64,
) -> Result<Vec<NodeId>, String> {
    let major = postgres::major_in(&database.facts).ok_or("its PostgreSQL major is not known yet")?;
    let needs = database
        .facts
        .get(needs::NEEDS)
        .into_iter()
        .flat_map(|all| all.split(','))
        .map(str::to_owned)
        .collect();
    let special = SpecialNeeds { needs, template: None, major: Some(major), restored_bytes: size_bytes };
    let name = DatabaseName { server: server.to_owned(), database: database.name.clone() };
    let objective = manifest.settings.clone().into_iter().chain(own_settings(database)).collect();
    layout
        .place_database(&name, &objective, &special)
        .map(|placed| placed.nodes)
        .map_err(|error| error.message)
}

fn missing_tiers(map: &PartitionMap, manifest: &ServerManifest) -> Vec<String> {
    let all = manifest.databases.values().map(own_settings).chain([manifest.settings.clone()]);
    let tiers =
        std::collections::BTreeSet::from_iter(all.filter_map(|mut own| own.remove(settings::TIER.name)));
    tiers
        .iter()
        .filter(|tier| map.tier(tier).is_none())
        .map(|tier| format!("it lacks the tier {tier}; CREATE TIER there"))
        .collect()
}

/// Before the server has copies here.
pub async fn of_following(
    node: &GeoNode,
    theirs: &ServerNews,
    manifest: &ServerManifest,
    sizes: &BTreeMap<String, u64>,
) -> Vec<String> {
    let map = node.map();
    if map.server_named(&theirs.name).is_some() {
        return vec![format!(
            "it has a server \"{}\" already; DROP SERVER there, if nothing of it is needed",
            theirs.name
        )];
    }
    let layout = Layout::of(&map, &(node.parts.observe)(map.clone()).await);
    let lack = |(id, database)| {
        place(&layout, (&theirs.name, manifest), database, sizes.get(id).copied().unwrap_or(0)).err()
    };
    missing_tiers(&map, manifest).into_iter().chain(manifest.databases.iter().filter_map(lack)).collect()
}

/// For each database with an end here, the replicas that have it. Waits a while for those that lack it.
pub async fn holders(
    node: &GeoNode,
    server: ServerId,
    ends: &BTreeMap<String, Lsn>,
) -> (BTreeMap<String, Configuration>, NodeProgress) {
    let began = Instant::now();
    loop {
        let map = node.map();
        let progress = gather(node, &map, Some(server)).await;
        let of = |database: &Database| {
            let (id, mut ranked) = (map.geo_id(database), progress.ranked(database));
            let end = *ends.get(&id)?;
            ranked.retain(|(held, _)| held.flushed >= end);
            Some((id, Configuration::of(ranked.into_iter().map(|(_, replica)| replica))?))
        };
        let found = BTreeMap::from_iter(map.geo_databases(server).filter_map(of));
        if found.len() == ends.len() || began.elapsed() > CATCH_UP_LIMIT {
            return (found, progress);
        }
        sleep(POLL + began.elapsed() / 10).await;
    }
}

/// Before a planned switch to this region.
pub async fn of_switch(
    node: &GeoNode,
    region: &str,
    theirs: &ServerNews,
    manifest: &ServerManifest,
    ends: &BTreeMap<String, Lsn>,
) -> Vec<String> {
    let map = node.map();
    let Some((server, _)) = map.geo_server_keyed(region, &theirs.key).filter(|(_, geo)| geo.follows()) else {
        return vec!["it does not follow this server yet".to_owned()];
    };
    let (found, progress) = holders(node, server.id, ends).await;
    let map = node.map();
    let here =
        BTreeMap::from_iter(map.geo_databases(server.id).map(|database| (map.geo_id(database), database)));
    let problem = |(id, theirs): (&String, &DatabaseManifest)| {
        let Some(database) = here.get(id) else { return Some(format!("it has no copy of {}", theirs.name)) };
        let replay_lag_ms = |replica| progress.copies.get(&replica).map_or(0, |copy| copy.replay_lag_ms);
        let why = match found.get(id) {
            None if progress.ranked(database).len() < 2 => "fewer than two of its copies run".to_owned(),
            None => format!("its copies are more than {} s behind", CATCH_UP_LIMIT.as_secs()),
            Some(all) if all.members().any(|replica| replay_lag_ms(replica) > MAX_REPLAY_LAG_MS) => {
                "a copy has much WAL left to replay".to_owned()
            }
            Some(_) if map.archive_policy(database).address.is_none() => {
                "it would have no archive; SET archive there".to_owned()
            }
            Some(_) => return None,
        };
        Some(format!("{}: {why}", theirs.name))
    };
    let mut problems = missing_tiers(&map, manifest);
    problems.extend(manifest.databases.iter().filter_map(problem));
    problems.extend(map.obstacle_to_switch(server.id).filter(|_| problems.is_empty()));
    problems
}
