//! What operators order: copies, a planned switch, a forced failover.

use crate::context::GeoNode;
use crate::exchange::{ask_problems, drain_limit, news_of_server};
use crate::pairing::sql_error;
use crate::progress::{NodeProgress, gather};
use crate::state::second_best;
use quorate_clock::unix_ms;
use quorate_model::regions::news::{ForcedCopy, GeoCommand};
use quorate_model::regions::servers::GeoServer;
use quorate_model::{Command, CommandError, Configuration, Database, Lsn, PartitionMap, ServerId, SqlError};
use quorate_partition_map::MapError;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Beyond the drain, for the other region's word.
const ANSWER_LIMIT: Duration = Duration::from_secs(20);
const OPEN_LIMIT: Duration = Duration::from_secs(60);
/// For a change of voters that began after the switch was checked.
const STABLE_LIMIT: Duration = Duration::from_secs(10);
const STABLE_PAUSE: Duration = Duration::from_millis(100);

pub struct ForcedDatabase {
    pub name: String,
    /// Every commit that was acknowledged by then is there.
    pub whole_until_ms: Option<u64>,
    /// `None` if it had no copy here.
    pub phase: Option<&'static str>,
}

/// Refuses a server that the region could not follow.
pub async fn check_copies(
    node: &GeoNode,
    server: ServerId,
    region: &str,
    sizes: impl Fn(&Database) -> u64,
) -> Result<(), SqlError> {
    let mut map = PartitionMap::clone(&node.map());
    let Some(name) =
        map.servers.get(&server).map(|record| record.name.clone()).filter(|_| map.geo(server).is_none())
    else {
        return Ok(());
    };
    map.apply(Command::Geo(GeoCommand::Set { server: name, region: Some(region.to_owned()), now_ms: 0 }))?;
    if let Some(database) =
        map.geo_databases(server).find(|database| map.archive_policy(database).address.is_none())
    {
        return Err(SqlError::wrong_state(format!(
            "{} has no archive, from which its copies would be seeded",
            map.full_name(database)
        ))
        .hint("SET archive for the cluster or the server first."));
    }
    let sizes = map.geo_databases(server).map(|database| (map.geo_id(database), sizes(database))).collect();
    let Some((_, news)) = news_of_server(&map, server) else { return Ok(()) };
    match ask_problems(node, region, (news, sizes), None).await {
        Ok(problems) if problems.is_empty() => Ok(()),
        Ok(problems) => Err(SqlError::wrong_state(problems.join("; ")).hint("Nothing was changed.")),
        Err(failure) => Err(SqlError::unavailable(failure.to_string()).hint("See SHOW REGIONS.")),
    }
}

/// What is in the way of a planned switch, in either region.
pub async fn switch_problems(node: &GeoNode, server: ServerId) -> Result<Vec<String>, SqlError> {
    let map = node.map();
    if let Err(refusal) =
        PartitionMap::clone(&map).apply(Command::Geo(GeoCommand::Drain { server, now_ms: 0 }))
    {
        return if map.geo(server).is_some_and(|geo| geo.ownership.may_serve()) {
            Ok(vec![refusal.to_string()])
        } else {
            Err(refusal.into())
        };
    }
    let (progress, mut ends, mut problems) =
        (gather(node, &map, Some(server)).await, BTreeMap::<String, Lsn>::new(), Vec::new());
    for database in map.geo_databases(server) {
        match progress
            .primaries
            .get(&database.id)
            .and_then(|primary| primary.end)
            .or(map.slept_end(database))
            .filter(|_| !database.is_read_only())
        {
            Some(end) => drop(ends.insert(map.geo_id(database), end)),
            None => problems.push(format!("{} cannot commit; see SHOW STATUS", map.full_name(database))),
        }
    }
    let Some((region, news)) = news_of_server(&map, server).filter(|_| problems.is_empty()) else {
        return Ok(problems);
    };
    Ok(ask_problems(node, &region, (news, BTreeMap::new()), Some(ends))
        .await
        .unwrap_or_else(|failure| vec![failure.to_string()]))
}

/// The databases were stable when the switch was checked. One that has woken since then adds its last voter for a moment.
async fn propose_when_stable<F>(propose: impl Fn() -> F, limit: Duration) -> Result<(), MapError>
where
    F: Future<Output = Result<(), MapError>>,
{
    let until = Instant::now() + limit;
    loop {
        match propose().await {
            Err(MapError::Refused(CommandError::WrongPhase(_))) if Instant::now() < until => {
                sleep(STABLE_PAUSE).await
            }
            outcome => return outcome,
        }
    }
}

/// Returns when the other region has taken the server over. The switch goes on without the caller.
pub async fn switch(node: &GeoNode, server: ServerId) -> Result<(), SqlError> {
    let map = node.map();
    // Clients wait for the checkpoint of the stop, which has only what was changed since this one.
    futures::future::join_all(Vec::from_iter(
        map.geo_databases(server).map(|database| node.parts.backups.checkpoint(database.id)),
    ))
    .await;
    let drain = || node.propose("drain", GeoCommand::Drain { server, now_ms: unix_ms() });
    propose_when_stable(drain, STABLE_LIMIT).await.map_err(sql_error)?;
    let mut watch = node.link.map.watch();
    // This node's map may not show the drain yet.
    let since_ms = map.geo(server).map(|geo| geo.since_ms);
    let has_ended =
        |geo: &GeoServer| Some(geo.since_ms) != since_ms && (geo.follows() || geo.ownership.may_serve());
    let ended = async {
        watch.wait_for(|map| map.geo(server).is_none_or(has_ended)).await.ok()?.geo(server).cloned()
    };
    let is_set_apart = |of: &Database| node.map().keeps_surplus(of.id);
    match timeout(drain_limit(&map, server) + ANSWER_LIMIT, ended).await.ok().flatten() {
        Some(geo) if map.geo_databases(server).any(is_set_apart) => {
            Err(SqlError::wrong_state(format!("a failover was forced in {} before the switch had ended", geo.region))
                .hint("SHOW GEO lists the databases that this region has kept."))
        }
        Some(geo) if geo.follows() => Ok(()),
        Some(geo) => Err(SqlError::wrong_state(format!("the switch was given up: {}", geo.trouble.as_deref().unwrap_or("this region was down")))
            .hint("This region still owns the server, and opens it again.")),
        None => Err(SqlError::unknown_outcome("the other region has not said whether it has taken the server over")
            .hint("The server stays closed here until it does; then the switch ends by itself. See SHOW GEO in both regions.")),
    }
}

/// Replicas that cannot tell their position may yet have data, so they take part if the others are too few.
fn forced_copy(progress: &NodeProgress, database: &Database) -> ForcedCopy {
    let ranked = progress.ranked(database);
    let is_empty = |replica: &_| progress.copies.get(replica).is_some_and(|copy| copy.has_no_data);
    let others = database
        .copies()
        .filter(|replica| !is_empty(replica) && ranked.iter().all(|(_, known)| known != replica));
    let others = others.filter(|_| ranked.len() < 2);
    let configuration = Configuration::of_any(ranked.iter().map(|(_, replica)| *replica).chain(others));
    let whole_until_ms = second_best(ranked.iter().map(|(held, _)| *held))
        .map(|held| held.whole_until_ms)
        .filter(|ms| *ms > 0);
    ForcedCopy { configuration, whole_until_ms }
}

/// Returns when its databases are open, or have not opened for long.
pub async fn force(node: &GeoNode, server: ServerId) -> Result<Vec<ForcedDatabase>, SqlError> {
    let map = node.map();
    let progress = gather(node, &map, Some(server)).await;
    let following = map.geo_databases(server).filter(|database| database.is_following());
    let copies =
        BTreeMap::from_iter(following.map(|database| (database.id, forced_copy(&progress, database))));
    let command = GeoCommand::Force {
        server,
        copies: copies.clone(),
        coordinator: node.link.map.leadership().borrow().leader.unwrap_or(node.link.node),
        now_ms: unix_ms(),
    };
    node.propose("force", command).await.map_err(sql_error)?;
    let is_open = |map: &Arc<PartitionMap>| {
        map.geo_databases(server)
            .all(|of| of.is_settled() || of.is_creating() || map.is_dormant(of, quorate_clock::unix_ms()))
    };
    let _ = timeout(OPEN_LIMIT, async { node.link.map.watch().wait_for(is_open).await.is_ok() }).await;
    let after = node.map();
    let result = |database: &Database| ForcedDatabase {
        name: database.name_at_owner().to_owned(),
        whole_until_ms: copies.get(&database.id).and_then(|copy| copy.whole_until_ms),
        phase: after
            .databases
            .get(&database.id)
            .map(|now| if now.is_read_only() { "read-only" } else { now.phase.name() }),
    };
    let uncopied = |name| ForcedDatabase { name, whole_until_ms: None, phase: None };
    Ok(map
        .geo_databases(server)
        .map(result)
        .chain(map.names_without_copy(server).into_iter().map(uncopied))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::progress::FollowerState;
    use crate::wire::HeldWal;
    use quorate_model::{NodeId, NodeRecord};

    #[test]
    fn a_forced_failover_opens_the_only_copy_with_data_alone() {
        let (mut map, placement) = (PartitionMap::default(), Vec::from([1, 2, 3].map(NodeId)));
        let nodes = placement.iter().map(|node| Command::RegisterNode(NodeRecord::sample(*node)));
        let server = Command::CreateServer { name: "s".into(), admin: "a".into(), verifier: "v".into() };
        map.apply(Command::Batch(nodes.chain([server]).collect())).unwrap();
        map.apply(Command::CreateDatabase { server: "s".into(), name: "d".into(), placement, now_ms: 0 })
            .unwrap();
        let (database, empty) = (
            map.database_named("s", "d").unwrap(),
            FollowerState { has_no_data: true, ..Default::default() },
        );
        let mut progress = NodeProgress {
            copies: database.copies().map(|of| (of, empty.clone())).collect(),
            ..Default::default()
        };
        assert_eq!(forced_copy(&progress, database).configuration, None);
        let last = database.copies().last().unwrap();
        progress.copies.insert(last, FollowerState { held: Some(HeldWal::default()), ..Default::default() });
        assert_eq!(forced_copy(&progress, database).configuration, Some(Configuration::lone(last)));
    }

    #[tokio::test]
    async fn a_drain_waits_out_a_change_of_voters_but_not_forever() {
        let proposals = std::cell::Cell::new(0);
        let propose = || {
            let is_joint = proposals.replace(proposals.get() + 1) < 2;
            let refusal = MapError::Refused(CommandError::WrongPhase("joint".to_owned()));
            std::future::ready(if is_joint { Err(refusal) } else { Ok(()) })
        };
        assert!(propose_when_stable(propose, Duration::ZERO).await.is_err());
        assert!(propose_when_stable(propose, STABLE_LIMIT).await.is_ok());
        assert_eq!(proposals.get(), 3);
    }
}
