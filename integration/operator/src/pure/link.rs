//! What crosses the link: news, WAL, and with them what clients may expect of the copies.

use super::region::{Expectation, LEADER, NODES, PureRegion};
use super::{OperatorCheck, OperatorFailure, PurePair};
use quorate_model::regions::news::{GeoCommand, HeardNews, RegionNews, ServerNews};
use quorate_model::regions::servers::ORIGIN;
use quorate_model::{Command, Configuration, Database, DatabaseId, Extensible, Server};

const MAX_EXCHANGES: usize = 20;

#[derive(Default)]
pub struct PureLink {
    pub is_cut: bool,
    pub delays_wal: bool,
    /// For each region, the other's news and its own when it last listened. The same again would change nothing.
    heard: [[RegionNews; 2]; 2],
    digest: u64,
}

impl PureLink {
    #[cfg(test)]
    pub fn forget(&mut self) {
        self.heard = Default::default();
    }
}

impl PurePair {
    pub(super) fn settle(&mut self) -> Result<(), OperatorFailure> {
        self.regions.iter_mut().filter(|region| !region.is_lost).try_for_each(PureRegion::settle)?;
        if !self.is_connected() {
            return Ok(());
        }
        for _ in 0..MAX_EXCHANGES {
            if [self.listen(0)?, self.listen(1)?] == [false; 2] {
                return Ok(());
            }
        }
        OperatorCheck::Progress.fail("the news of the regions never end")
    }

    /// Returns whether there was anything new.
    fn listen(&mut self, side: usize) -> Result<bool, OperatorFailure> {
        let wal_flows = !self.link.delays_wal;
        let (here, there) = self.both(side);
        here.replicate_from(there, wal_flows);
        let both = [there.news_for(here), here.news_for(there)];
        if both == self.link.heard[side] {
            return Ok(false);
        }
        let mut news = both[0].clone();
        self.link.heard[side] = both;
        self.link.digest += 1;
        news.servers.iter_mut().for_each(|server| server.digest = self.link.digest);
        let (here, there) = self.both(side);
        here.hear(there, news)?;
        here.settle()?;
        here.replicate_from(there, wal_flows);
        Ok(true)
    }
}

impl PureRegion {
    fn news_for(&self, other: &PureRegion) -> RegionNews {
        RegionNews {
            servers: self.map.news_for(other.name),
            ended: self.map.regions.all[other.name].0.ended.clone(),
        }
    }

    fn hear(&mut self, other: &PureRegion, mut news: RegionNews) -> Result<(), OperatorFailure> {
        let ending =
            news.servers.iter().filter(|server| server.is_ending).map(|server| server.key.clone()).collect();
        news.servers.retain(|theirs: &ServerNews| self.map.is_news(other.name, theirs));
        let manifests = news.servers.iter().flat_map(|server| &server.manifest);
        let placements =
            manifests.flat_map(|manifest| manifest.databases.keys()).map(|id| (id.clone(), Ok(NODES.into())));
        let whole = self.map.databases.values().filter(|copy| self.has_all_wal(copy, other));
        let heard = HeardNews {
            region: other.name.to_owned(),
            revision: self.map.regions.all[other.name].0.revision,
            ending,
            placements: placements.collect(),
            holders: whole
                .filter_map(|copy| Some((self.map.geo_id(copy), Configuration::of(copy.copies())?)))
                .collect(),
            copy_ends: (self.map.databases.values().filter(|copy| copy.is_following()))
                .filter_map(|copy| Some((self.map.geo_id(copy), self.wal_end(copy.id)?)))
                .collect(),
            news,
            coordinator: LEADER,
            now_ms: self.now_ms,
        };
        self.apply(Command::Geo(GeoCommand::Hear(Box::new(Extensible(heard)))))
    }

    pub fn has_all_wal(&self, copy: &Database, owner: &PureRegion) -> bool {
        let source = Some(copy)
            .filter(|copy| copy.is_following())
            .and_then(|copy| owner.source_of(&self.map.geo_id(copy)));
        source.is_some_and(|source| self.disks.get(&copy.id) == owner.disks.get(&source))
    }

    /// The database that copies with this id are of. It may have been dropped.
    fn source_of(&self, geo_id: &str) -> Option<DatabaseId> {
        let live = self.map.databases.values().find(|of| of.is_in_service() && self.map.geo_id(of) == geo_id);
        let dropped = || {
            let kept = self.map.tenants.dropped.values().find(|kept| {
                let own = || format!("{}/{}", self.map.cluster.unwrap_or_default(), kept.record.id);
                format!("{}/0", kept.facts.get(ORIGIN).cloned().unwrap_or_else(own)) == geo_id
            });
            kept.map(|kept| kept.record.id)
        };
        live.map(|database| database.id).or_else(dropped)
    }

    fn replicate_from(&mut self, owner: &PureRegion, wal_flows: bool) {
        let followed = self.map.geo_servers().filter(|(_, geo)| geo.follows()).filter_map(|(server, geo)| {
            let (theirs, their_geo) = owner.map.geo_server_keyed(self.name, &geo.key)?;
            (!their_geo.follows() && !their_geo.is_ending).then(|| (server.clone(), theirs.id))
        });
        for (Server { id, name, .. }, theirs) in Vec::from_iter(followed) {
            self.expected_servers.insert(name.clone(), owner.expected_servers[&name].clone());
            self.owners_names
                .insert(name, owner.map.databases_of(theirs).map(|of| of.name.clone()).collect());
            for (copy, geo_id) in
                Vec::from_iter(self.map.geo_databases(id).map(|of| (of.id, self.map.geo_id(of))))
            {
                if let Some(source) = owner.source_of(&geo_id) {
                    self.replicate(copy, owner, source, wal_flows);
                }
            }
        }
    }

    fn replicate(&mut self, copy: DatabaseId, owner: &PureRegion, source: DatabaseId, wal_flows: bool) {
        // Each region has its own settings for backups.
        let retention = self.expected.get(&copy).and_then(|own| own.retention.clone());
        self.expected
            .insert(copy, Expectation { retention, is_drill: false, ..owner.expected[&source].clone() });
        let Some(database) = owner.map.databases.get(&source).filter(|_| wal_flows) else { return };
        let is_seeded = self.disks.contains_key(&copy);
        let archive = owner.map.backups.written(source).filter(|_| !owner.store_fails);
        let archived =
            archive.and_then(|record| owner.store.get(&record.place.folder)).map(|(contents, _)| contents);
        let received = if is_seeded && !database.is_asleep() { owner.disks.get(&source) } else { archived };
        // An archive may be behind the copy.
        if let Some(received) = received
            && self.disks.get(&copy).is_none_or(|disk| disk.rows.is_subset(&received.rows))
        {
            self.disks.insert(copy, received.clone());
        }
    }
}
