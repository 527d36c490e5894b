//! How each database of a server in two regions is doing, as both regions see it.

use crate::context::GeoNode;
use crate::link::CallFailure;
use crate::progress::{NodeProgress, PrimaryProgress, gather};
use crate::state::second_best;
use crate::wire::{CopySummary, GeoLag, GetCopies, RegionCopies, printable};
use quorate_clock::unix_ms;
use quorate_model::regions::servers::{GeoServer, WHOLE_UNTIL};
use quorate_model::{Database, PartitionMap, Server};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const COPIES_LIMIT: Duration = Duration::from_millis(2_500);
/// Beyond this, copies that have no other trouble count as lagging.
const LAGGING_MS: u64 = 30_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GeoState {
    Streaming,
    Seeding,
    Lagging,
    Failing,
    Switching,
    Closed,
    Ending,
    Off,
    /// A dropped database.
    Kept,
}

impl GeoState {
    pub fn name(self) -> &'static str {
        ["streaming", "seeding", "lagging", "failing", "switching", "closed", "ending", "off", "kept"]
            [self as usize]
    }
}

#[derive(Clone, Debug)]
pub struct GeoRow {
    pub server: String,
    /// `None` for a server without databases, or with a trouble of its own.
    pub database: Option<String>,
    pub role: &'static str,
    pub region: String,
    pub generation: u64,
    pub state: GeoState,
    pub copies: Option<usize>,
    pub lag_ms: Option<u64>,
    pub lag_bytes: Option<u64>,
    pub whole_until_ms: Option<u64>,
    pub detail: Option<String>,
}

fn summary(map: &PartitionMap, progress: &NodeProgress, database: &Database) -> CopySummary {
    let copies = Vec::from_iter(
        database
            .copies()
            .filter_map(|replica| Some((database.node_of(replica)?, progress.copies.get(&replica)?))),
    );
    let ranked = progress.ranked(database);
    let first = |text: fn(&crate::progress::FollowerState) -> &Option<String>| {
        copies
            .iter()
            .find_map(|(node, copy)| Some(format!("on {}, {}", map.name_of(*node), text(copy).as_ref()?)))
    };
    CopySummary {
        copies: ranked.len(),
        held: second_best(ranked.iter().map(|(held, _)| *held)),
        lag: second_best(copies.iter().filter_map(|(_, copy)| copy.lag).map(std::cmp::Reverse))
            .map(|lag| lag.0),
        trouble: first(|copy| &copy.trouble),
        progress: first(|copy| &copy.progress),
    }
}

/// For the region that owns them.
pub async fn copies_for(node: &GeoNode, region: &str) -> RegionCopies {
    let map = node.map();
    let progress = gather(node, &map, None).await;
    let of = |(server, geo): (&Server, &GeoServer)| {
        let databases = map
            .geo_databases(server.id)
            .map(|database| (map.geo_id(database), summary(&map, &progress, database)));
        (geo.key.clone(), (geo.trouble.clone(), databases.collect()))
    };
    map.geo_servers().filter(|(_, geo)| geo.region == region && geo.follows()).map(of).collect()
}

pub async fn ask_copies(node: &GeoNode, region: &str) -> Result<RegionCopies, CallFailure> {
    let asked = tokio::time::timeout(COPIES_LIMIT, node.link.ask(region, GetCopies, COPIES_LIMIT)).await;
    asked.map_err(|_| CallFailure::Unanswered("no answer in time".to_owned()))?
}

fn as_owner(
    map: &PartitionMap,
    progress: &NodeProgress,
    database: &Database,
    theirs: &Result<RegionCopies, CallFailure>,
) -> CopySummary {
    let (own, geo) =
        (progress.primaries.get(&database.id).cloned().unwrap_or_default(), map.geo(database.server));
    let told = match theirs.as_ref().map(|all| all.get(&geo?.key)) {
        Err(failure) => {
            CopySummary { copies: own.copies, trouble: Some(failure.to_string()), ..CopySummary::default() }
        }
        Ok(None) => {
            let is_late = geo.is_some_and(|geo| unix_ms().saturating_sub(geo.since_ms) > LAGGING_MS);
            let why = "the other region does not follow it; it may have a server of that name";
            CopySummary { trouble: is_late.then(|| why.to_owned()), ..CopySummary::default() }
        }
        Ok(Some((trouble, databases))) => databases
            .get(&map.geo_id(database))
            .cloned()
            .unwrap_or(CopySummary { trouble: trouble.clone(), ..CopySummary::default() }),
    };
    let [trouble, progress] = [told.trouble, told.progress].map(|text| text.as_deref().map(printable));
    let told = CopySummary { trouble, progress, ..told };
    combined(&own, told, theirs.is_ok())
}

/// The owner has the end of the WAL, so its own figures count, unless it knows fewer copies: those that read the archive ask it
/// nothing.
fn combined(own: &PrimaryProgress, told: CopySummary, is_told: bool) -> CopySummary {
    if is_told && (told.copies == 0 || own.copies < told.copies.min(2)) {
        return told;
    }
    CopySummary { held: own.held.or(told.held), lag: own.lag.or(told.lag), ..told }
}

fn judge(geo: &GeoServer, copies: &CopySummary) -> (GeoState, Option<String>) {
    let region = &geo.region;
    match (geo.role_name(), &copies.trouble) {
        _ if geo.is_ending => (
            GeoState::Ending,
            Some(format!("it waits for {region} to delete the copies; DROP REGION if that is gone")),
        ),
        (role, Some(_)) | (role @ "closed", _) if geo.is_closed() => {
            let what = if role == "closed" { "this region was down" } else { "it was offered" };
            (
                GeoState::Closed,
                Some(format!(
                    "{what}, and it waits for {region} to answer; if that does not serve it, FORCE FAILOVER here"
                )),
            )
        }
        ("switching", _) => (GeoState::Switching, None),
        (_, Some(trouble)) => (GeoState::Failing, Some(trouble.clone())),
        _ if copies.copies < 2 => (
            GeoState::Seeding,
            copies
                .progress
                .clone()
                .or(Some("it waits for the owner's base backup, or for its turn".to_owned())),
        ),
        _ if copies.lag.is_some_and(|lag| lag.ms > LAGGING_MS) => {
            (GeoState::Lagging, copies.progress.clone())
        }
        _ => (GeoState::Streaming, copies.progress.clone()),
    }
}

pub async fn rows(node: &GeoNode) -> Vec<GeoRow> {
    let map = node.map();
    let followers = BTreeSet::from_iter(
        map.geo_servers().filter(|(_, geo)| !geo.follows()).map(|(_, geo)| geo.region.as_str()),
    );
    let asked = Vec::from_iter(
        followers.into_iter().map(|region| async move { (region, ask_copies(node, region).await) }),
    );
    let (progress, theirs) = tokio::join!(gather(node, &map, None), futures::future::join_all(asked));
    let (theirs, mut rows) = (BTreeMap::from_iter(theirs), Vec::new());
    for (server, geo) in map.geo_servers() {
        let row = |database: Option<&str>, (state, detail), copies: Option<&CopySummary>| GeoRow {
            server: server.name.clone(),
            database: database.map(str::to_owned),
            role: geo.role_name(),
            region: geo.region.clone(),
            generation: geo.ownership.generation,
            state,
            copies: copies.map(|of| of.copies),
            lag_ms: copies.and_then(|of| of.lag).map(|lag: GeoLag| lag.ms),
            lag_bytes: copies.and_then(|of| of.lag).map(|lag| lag.bytes),
            whole_until_ms: copies
                .and_then(|of| of.held)
                .map(|held| held.whole_until_ms)
                .filter(|ms| *ms > 0),
            detail,
        };
        let first = rows.len();
        for database in map.databases_of(server.id).filter(|database| !database.is_dropping()) {
            let copies =
                match (map.geo_of(database), theirs.get(geo.region.as_str()).filter(|_| !geo.follows())) {
                    (None, _) => None,
                    (Some(_), Some(theirs)) => Some(as_owner(&map, &progress, database, theirs)),
                    (Some(_), None) => Some(summary(&map, &progress, database)),
                };
            let only_here = (GeoState::Off, Some("it is only in this region".to_owned()));
            rows.push(row(
                Some(&database.name),
                copies.as_ref().map_or(only_here, |copies| judge(geo, copies)),
                copies.as_ref(),
            ));
        }
        let trouble = geo.trouble.clone().filter(|_| geo.follows());
        if rows.len() == first || trouble.is_some() {
            rows.push(row(
                None,
                judge(geo, &CopySummary { copies: 2, trouble, ..CopySummary::default() }),
                None,
            ));
        }
        for kept in
            map.tenants.dropped.values().filter(|kept| kept.record.server == server.id && kept.is_surplus())
        {
            let which = format!("DATABASE {} ID {}", map.full_name(&kept.record), kept.record.id);
            let detail = format!(
                "it may have commits that the owner lacks; UNDROP {which} AS name opens it, PURGE {which} deletes it"
            );
            let whole_until_ms = WHOLE_UNTIL.of(Some(&kept.facts));
            rows.push(GeoRow {
                whole_until_ms,
                ..row(Some(&kept.record.name), (GeoState::Kept, Some(detail)), None)
            });
        }
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_current_copy_does_not_hide_two_that_read_the_archive() {
        let told =
            CopySummary { copies: 3, lag: Some(GeoLag { ms: 90_000, bytes: 1 }), ..CopySummary::default() };
        let own =
            |copies| PrimaryProgress { copies, lag: Some(GeoLag::default()), ..PrimaryProgress::default() };
        assert_eq!(
            [1, 2].map(|copies| combined(&own(copies), told.clone(), true).lag),
            [told.lag, own(2).lag]
        );
    }
}
