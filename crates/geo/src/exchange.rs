//! The leader's part: asks each region for its news and records them, and carries planned switches on.
//!
//! All progress is in the map, so another leader goes on where this one stopped (safety:ownership-settles).

use crate::checks::{self, CATCH_UP_LIMIT};
use crate::context::GeoNode;
use crate::link::{CallFailure, QUICK};
use crate::pairing::NO_MAJORITY;
use crate::progress::gather;
use crate::remote_archive::RemoteDatabase;
use crate::wire::{CheckServer, GetRegionNews, RegionRefusal, printable};
use quorate_clock::unix_ms;
use quorate_fleet::Layout;
use quorate_model::regions::news::{GeoCommand, HeardNews, RegionNews, ServerNews};
use quorate_model::regions::ownership::RegionRole;
use quorate_model::{Command, Database, Extensible, Lsn, PartitionMap, ServerId};
use quorate_partition_map::MapError;
use quorate_tasks::{Backoff, KeyedTasks, NextRun, Task, TaskFuture, TaskResult, progress};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

/// How long a request for news waits for some.
const NEWS_WAIT: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
const GREET_EVERY: Duration = Duration::from_secs(30);
/// The manifests of one answer end with the one that passes this size.
const MANIFEST_BYTES: usize = 1 << 20;
const PLACEMENTS_AT_ONCE: usize = 16;
const DRAIN_LIMIT: Duration = Duration::from_secs(30);
/// Sleeping databases wake for a switch, a few at a time.
const WAKE_ALLOWANCE: Duration = Duration::from_secs(2);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum LeaderTask {
    Greet,
    Listen(String),
    Switch(ServerId, u64),
}

impl LeaderTask {
    fn start(&self, node: Arc<GeoNode>) -> TaskFuture {
        let task = |name| Task::new(name).backoff(Backoff::new(RETRY_PAUSE, NEWS_WAIT));
        match self {
            LeaderTask::Greet => {
                task("geo.greet").first_run_after(GREET_EVERY).every(GREET_EVERY).repeat(node, |node| {
                    Box::pin(async move {
                        node.link.probe().await;
                        Ok(NextRun::OnTrigger)
                    })
                })
            }
            LeaderTask::Listen(region) => {
                task("geo.listen").subject(region).woken_by("the other region").repeat(
                    RegionListener { node, region: region.clone(), seen: 0, has_failed: false },
                    |listener| Box::pin(listener.run()),
                )
            }
            LeaderTask::Switch(server, _) => task("geo.switch").subject(server).every(RETRY_PAUSE).repeat(
                RegionSwitch { node, server: *server, is_checked: false, objection: None },
                |switch| Box::pin(switch.run()),
            ),
        }
    }
}

pub fn task(node: Arc<GeoNode>, stop: &CancellationToken) -> TaskFuture {
    Task::new("geo.lead")
        .on_change("map", node.link.map.watch())
        .on_change("leadership", node.link.map.leadership())
        .until(stop)
        .repeat((node, KeyedTasks::default()), |(node, tasks)| Box::pin(lead(node, tasks)))
}

async fn lead(node: &Arc<GeoNode>, tasks: &mut KeyedTasks<LeaderTask>) -> TaskResult {
    let map = node.link.map.watch().borrow().clone();
    let leads = node.link.map.leadership().borrow().is_me;
    let regions =
        map.regions.peers().flat_map(|(name, _)| [LeaderTask::Greet, LeaderTask::Listen(name.clone())]);
    let switches = map.geo_servers().filter(|(_, geo)| geo.is_draining());
    let all = regions.chain(switches.map(|(server, geo)| LeaderTask::Switch(server.id, geo.since_ms)));
    tasks.sync(all.filter(|_| leads), |task| task.start(node.clone()));
    Ok(NextRun::OnTrigger)
}

/// Only the sender compares two, so it need not be the same in every release.
fn digest_of(value: &impl serde::Serialize) -> (u64, usize) {
    let (text, mut hasher) = (serde_json::to_vec(value).unwrap_or_default(), DefaultHasher::new());
    hasher.write(&text);
    (hasher.finish(), text.len())
}

/// With its digest, and without the manifests that the caller has or that do not fit.
fn news_of(map: &PartitionMap, region: &str, known: &BTreeMap<String, u64>) -> (u64, RegionNews) {
    let ended = map.regions.all.get(region).map(|region| region.0.ended.clone()).unwrap_or_default();
    let (mut news, mut manifests, mut size) =
        (RegionNews { servers: map.news_for(region), ended }, Vec::new(), 0);
    for (at, server) in news.servers.iter_mut().enumerate() {
        let (digest, bytes) = digest_of(&server.manifest);
        let lacking = server.manifest.take().filter(|_| known.get(&server.key) != Some(&digest));
        manifests.extend(lacking.map(|manifest| (at, bytes, manifest)));
        server.digest = digest;
    }
    let (digest, _) = digest_of(&news);
    // The caller asks again and again for those that it cannot follow whole.
    manifests.sort_by_key(|(at, ..)| !known.contains_key(&news.servers[*at].key));
    for (at, bytes, manifest) in manifests {
        news.servers[at].manifest = (size < MANIFEST_BYTES).then_some(manifest);
        size += bytes;
    }
    (digest, news)
}

/// At any node of the region that is asked.
pub async fn answer(
    node: &GeoNode,
    region: &str,
    seen: u64,
    known: &BTreeMap<String, u64>,
) -> Result<(u64, Option<RegionNews>), RegionRefusal> {
    let (until, mut watch) = (Instant::now() + NEWS_WAIT, node.link.map.watch());
    if !node.link.catches_up().await {
        return Err(RegionRefusal::Unavailable(NO_MAJORITY.to_owned()));
    }
    loop {
        let (began, map) = (Instant::now(), watch.borrow_and_update().clone());
        let (digest, news) = news_of(&map, region, known);
        if digest != seen {
            return Ok((digest, Some(news)));
        }
        // It takes as long as the map is large.
        sleep(10 * began.elapsed()).await;
        if !matches!(timeout_at(until, watch.changed()).await, Ok(Ok(()))) || Instant::now() >= until {
            let is_wanted = news.servers.iter().any(|server| server.manifest.is_some());
            return Ok((digest, is_wanted.then_some(news)));
        }
    }
}

struct RegionListener {
    node: Arc<GeoNode>,
    region: String,
    seen: u64,
    has_failed: bool,
}

enum ListenFailure {
    /// The status reports this as the state of the region.
    Region(CallFailure),
    Map(MapError),
}

impl RegionListener {
    async fn run(&mut self) -> TaskResult {
        let region = self.region.as_str();
        match hear(&self.node, region, std::mem::take(&mut self.seen)).await {
            Ok(digest) => {
                if std::mem::take(&mut self.has_failed) {
                    tracing::info!(region, "the region answers");
                }
                self.seen = digest;
                Ok(NextRun::Within(Duration::ZERO))
            }
            Err(ListenFailure::Region(why)) => {
                if !self.has_failed && !self.node.map().regions.servers.is_empty() {
                    tracing::warn!(region, why = why.to_string(), "no news of a region");
                }
                self.has_failed = true;
                Ok(NextRun::Within(RETRY_PAUSE))
            }
            Err(ListenFailure::Map(error)) => error.retry_within(RETRY_PAUSE),
        }
    }
}

/// Returns the digest of news that need nothing more, or 0.
async fn hear(node: &Arc<GeoNode>, region: &str, seen: u64) -> Result<u64, ListenFailure> {
    let before = node.map();
    let revision = before.regions.all.get(region).map_or(0, |region| region.0.revision);
    let complete = before
        .geo_servers()
        .filter(|(_, geo)| geo.region == region && geo.follows() && geo.trouble.is_none());
    let request =
        GetRegionNews { seen, known: complete.map(|(_, geo)| (geo.key.clone(), geo.digest)).collect() };
    let (digest, news) =
        node.link.ask(region, request, NEWS_WAIT + QUICK).await.map_err(ListenFailure::Region)?;
    // This region's own record may have changed, and then the same news mean something else.
    let unless_changed =
        |map: &PartitionMap| if map.regions.servers == before.regions.servers { digest } else { 0 };
    let Some(RegionNews { servers, ended }) = news else { return Ok(unless_changed(&node.map())) };
    let ending = BTreeSet::from_iter(
        servers.iter().filter(|theirs| theirs.is_ending).map(|theirs| theirs.key.clone()),
    );
    let news = RegionNews { servers: Vec::new(), ended };
    let mut heard = HeardNews {
        region: region.to_owned(),
        revision,
        news,
        ending,
        coordinator: node.link.node,
        ..HeardNews::default()
    };
    let (map, mut step) = (node.map(), "news");
    // Clients wait for those, and placing takes time.
    let is_urgent = servers.iter().any(|theirs| map.is_ownership_news(region, theirs));
    for theirs in servers {
        progress();
        let is_placed = !is_urgent && place_new(node, &map, &theirs, &mut heard).await;
        if is_placed || map.is_news(region, &theirs) {
            step = find_holders(node, &map, &theirs, &mut heard).await.unwrap_or(step);
            heard.copy_ends.extend(ends_of_dropped(node, &map, region, &theirs).await);
            heard.news.servers.push(theirs);
        }
    }
    let is_over = map.geo_servers().any(|(_, geo)| geo.is_ending && heard.news.ended.contains(&geo.key));
    let unknown = BTreeSet::from_iter(
        heard.ending.iter().filter(|key| map.geo_server_keyed(region, key).is_none()).cloned(),
    );
    if heard.news.servers.is_empty()
        && !is_over
        && map.regions.all.get(region).is_some_and(|region| region.0.ended == unknown)
    {
        return Ok(unless_changed(&map));
    }
    heard.now_ms = unix_ms();
    node.propose(step, GeoCommand::Hear(Box::new(Extensible(heard)))).await.map_err(ListenFailure::Map)?;
    let is_stuck = node.map().regions.servers == map.regions.servers
        && node.map().databases.len() == map.databases.len();
    Ok(if is_stuck { digest } else { 0 })
}

/// Names the step of a switch that the news are, if they are one.
async fn find_holders(
    node: &GeoNode,
    map: &PartitionMap,
    theirs: &ServerNews,
    heard: &mut HeardNews,
) -> Option<&'static str> {
    let (server, geo) = map.geo_server_keyed(&heard.region, &theirs.key)?;
    match (&theirs.ownership.role, geo.ownership.hear(&theirs.ownership, |_| true).role) {
        (RegionRole::Closed(Some(ends)), RegionRole::Owner) if geo.follows() => {
            let ends = ends.iter().map(|(id, end)| (id.clone(), end.lsn)).collect();
            heard.holders.extend(checks::holders(node, server.id, &ends).await.0);
            Some("take_over")
        }
        (_, RegionRole::Superseded) => Some("follow"),
        _ => None,
    }
}

/// How far the copies are of the databases that the owner has dropped. They get no more WAL.
async fn ends_of_dropped(
    node: &GeoNode,
    map: &PartitionMap,
    region: &str,
    theirs: &ServerNews,
) -> BTreeMap<String, Lsn> {
    let followed = map.geo_server_keyed(region, &theirs.key).filter(|(_, geo)| geo.follows());
    let Some(((server, _), manifest)) = followed.zip(theirs.manifest.as_ref()) else {
        return BTreeMap::new();
    };
    let is_dropped = |copy: &&Database| !manifest.databases.contains_key(&map.geo_id(copy));
    let dropped = Vec::from_iter(map.geo_databases(server.id).filter(is_dropped));
    if dropped.is_empty() {
        return BTreeMap::new();
    }
    let progress = gather(node, map, Some(server.id)).await;
    let has_no_data = |replica| progress.copies.get(&replica).is_some_and(|state| state.has_no_data);
    let end = |copy: &Database| {
        // The second-best copy counts, because an undrop may have to do without the best.
        let second = progress.ranked(copy).get(1).map(|(held, _)| held.flushed);
        Some((map.geo_id(copy), second.or(copy.copies().all(has_no_data).then_some(Lsn(0)))?))
    };
    dropped.into_iter().filter_map(end).collect()
}

/// Places the databases that have no copies here. True if that changes the server's record.
async fn place_new(
    node: &Arc<GeoNode>,
    map: &Arc<PartitionMap>,
    theirs: &ServerNews,
    heard: &mut HeardNews,
) -> bool {
    let known = map.geo_server_keyed(&heard.region, &theirs.key);
    let is_followed = known.map_or(map.server_named(&theirs.name).is_none(), |(_, geo)| geo.follows());
    let Some(manifest) = theirs.manifest.as_ref().filter(|_| is_followed) else { return false };
    let here = BTreeSet::from_iter(
        known.into_iter().flat_map(|(server, _)| map.geo_databases(server.id)).map(|of| map.geo_id(of)),
    );
    // The map as it will be, so that each placement sees the others.
    let after = |heard: &HeardNews| {
        let (mut heard, mut next) = (heard.clone(), PartitionMap::clone(map));
        heard.news.servers.push(theirs.clone());
        let _ = next.apply(Command::Geo(GeoCommand::Hear(Box::new(Extensible(heard)))));
        next
    };
    let new = Vec::from_iter(manifest.databases.iter().filter(|(id, _)| !here.contains(*id)));
    let seen = if new.is_empty() { Default::default() } else { (node.parts.observe)(map.clone()).await };
    let (mut next, mut placed) = (after(heard), 0);
    for chunk in new.chunks(PLACEMENTS_AT_ONCE) {
        let offers = futures::future::join_all(Vec::from_iter(chunk.iter().map(|(id, _)| {
            let remote = RemoteDatabase {
                node: node.clone(),
                region: heard.region.clone(),
                id: (*id).clone(),
                server: ServerId::default(),
            };
            async move { remote.offer().await }
        })))
        .await;
        for ((id, database), offer) in chunk.iter().zip(&offers) {
            let size_bytes = offer.as_ref().map_or(0, |offer| offer.size_bytes);
            let placement =
                checks::place(&Layout::of(&next, &seen), (&theirs.name, manifest), database, size_bytes);
            let is_placed = placement.is_ok();
            heard.placements.insert((*id).clone(), placement);
            if is_placed {
                (next, placed) = (after(heard), placed + 1);
            }
        }
        if placed > 0 || offers.iter().any(|offer| matches!(offer, Err(CallFailure::Unanswered(_)))) {
            break;
        }
    }
    let next = after(heard);
    let now = next.geo_server_keyed(&heard.region, &theirs.key);
    let count = |map: &PartitionMap, server: ServerId| map.geo_databases(server).count();
    now.map(|(server, geo)| (&geo.trouble, count(&next, server.id)))
        != known.map(|(server, geo)| (&geo.trouble, count(map, server.id)))
}

/// What the other region has against following the server, or with `ends` against owning it.
pub async fn ask_problems(
    node: &GeoNode,
    region: &str,
    (news, sizes): (ServerNews, BTreeMap<String, u64>),
    ends: Option<BTreeMap<String, Lsn>>,
) -> Result<Vec<String>, CallFailure> {
    let request = CheckServer { news: Box::new(news), sizes, ends };
    let all = node.link.ask(region, request, CATCH_UP_LIMIT + QUICK).await?;
    Ok(all.iter().map(|problem| format!("in {region}, {}", printable(problem))).collect())
}

pub fn news_of_server(map: &PartitionMap, server: ServerId) -> Option<(String, ServerNews)> {
    let (record, geo) = map.servers.get(&server).zip(map.geo(server))?;
    Some((geo.region.clone(), map.server_news(record, geo, &Vec::from_iter(map.databases_of(server)))))
}

/// Makes the offer only if the follower can take it, because from then on the server waits for the follower's word.
struct RegionSwitch {
    node: Arc<GeoNode>,
    server: ServerId,
    is_checked: bool,
    objection: Option<String>,
}

impl RegionSwitch {
    /// Repeats its proposal until the map's change cancels the task.
    async fn run(&mut self) -> TaskResult {
        let node = &self.node;
        let server = self.server;
        if !self.is_checked {
            self.objection = find_objection(node, server).await;
            self.is_checked = true;
        }
        let coordinator = node.link.node;
        let now_ms = unix_ms();
        let proposed = match self.objection.clone() {
            None => node.propose("offer", GeoCommand::Offer { server, now_ms }).await,
            Some(why) => {
                node.propose("cancel", GeoCommand::Cancel { server, why, coordinator, now_ms }).await
            }
        };
        proposed.map_or_else(|error| error.retry_within(RETRY_PAUSE), |()| Ok(NextRun::OnTrigger))
    }
}

/// A switch whose databases have not stopped within this time is given up.
pub fn drain_limit(map: &PartitionMap, server: ServerId) -> Duration {
    let sleepers = map.geo_databases(server).filter(|database| map.is_closed_for_sleep(database, unix_ms()));
    DRAIN_LIMIT + WAKE_ALLOWANCE * sleepers.count() as u32
}

async fn find_objection(node: &GeoNode, server: ServerId) -> Option<String> {
    let limit = drain_limit(&node.map(), server);
    let mut watch = node.link.map.watch();
    let stopped =
        async { watch.wait_for(|map| map.handover_ends(server).is_some()).await.ok().map(|map| map.clone()) };
    let map = timeout(limit, stopped).await.ok().flatten();
    match map.and_then(|map| news_of_server(&map, server).zip(map.handover_ends(server))) {
        None => Some(format!("its databases did not stop within {} s", limit.as_secs())),
        Some(((region, news), ends)) => {
            let ends = ends.into_iter().map(|(id, end)| (id, end.lsn)).collect();
            let problems = ask_problems(node, &region, (news, BTreeMap::new()), Some(ends)).await;
            problems.map_or_else(|failure| Some(failure.to_string()), |all| all.into_iter().next())
        }
    }
}
