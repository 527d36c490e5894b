//! What the map tells of the servers and databases that two regions hold.

use crate::facts::travel::{ServerTravelPath, TravelPath};
use crate::regions::news::{DatabaseManifest, ServerManifest, ServerNews};
use crate::regions::servers::{GeoServer, HandoverEnd, HandoverEnds, IS_DRILL, OFF, ORIGIN, WHOLE_UNTIL};
use crate::tenants::SERVER_DATABASE;
use crate::{Database, PartitionMap, Server, ServerId, SettingOwner, settings};
use std::collections::BTreeMap;

/// The entries of a history that an offer has. A replica that is further behind is rebuilt.
const OFFERED_LINEAGE: usize = 8;

impl PartitionMap {
    pub fn geo(&self, server: ServerId) -> Option<&GeoServer> {
        self.regions.servers.get(&server).map(|geo| &geo.0)
    }

    pub fn geo_servers(&self) -> impl Iterator<Item = (&Server, &GeoServer)> {
        self.regions.servers.iter().filter_map(|(id, geo)| Some((self.servers.get(id)?, &geo.0)))
    }

    pub fn geo_server_keyed(&self, region: &str, key: &str) -> Option<(&Server, &GeoServer)> {
        self.geo_servers().find(|(_, geo)| geo.key == key && geo.region == region)
    }

    /// Whether another region owns the server.
    pub fn follows_region(&self, server: ServerId) -> bool {
        self.geo(server).is_some_and(GeoServer::follows)
    }

    /// Whether a change of roles or passwords in this database must never become its server's.
    pub fn keeps_roles_local(&self, database: &Database) -> bool {
        self.follows_region(database.server) || self.has_flag(database.id, &IS_DRILL)
    }

    /// Its server's record, if the database is meant to be in both regions. The others stay where they are.
    pub fn geo_of(&self, database: &Database) -> Option<&GeoServer> {
        self.geo(database.server).filter(|geo| match geo.follows() {
            true => database.is_following(),
            false => !database.is_dropping() && !self.is_geo_off(database),
        })
    }

    fn is_geo_off(&self, database: &Database) -> bool {
        self.own_setting(SettingOwner::Database(database), &settings::GEO).is_some_and(|value| value == OFF)
    }

    /// Whether a server without a second region has no database but those that never left this one, like a former follower.
    pub fn is_remnant(&self, server: ServerId) -> bool {
        self.databases_of(server)
            .all(|database| database.name == SERVER_DATABASE || self.is_geo_off(database))
    }

    /// The server's databases that are meant to be in both regions.
    pub fn geo_databases(&self, server: ServerId) -> impl Iterator<Item = &Database> {
        self.databases_of(server).filter(|database| self.geo_of(database).is_some())
    }

    /// Names one history of a database in both regions. A forced recovery begins another.
    pub fn geo_id(&self, database: &Database) -> String {
        let own = || format!("{}/{}", self.cluster.unwrap_or_default(), database.id);
        let origin = self.database_fact(database.id, ORIGIN).map_or_else(own, str::to_owned);
        format!("{origin}/{}", database.epoch.data_loss)
    }

    /// `None` until all databases of a planned switch have stopped.
    pub fn handover_ends(&self, server: ServerId) -> Option<HandoverEnds> {
        let end = |database: &Database| {
            let end = database.handover_end()?;
            let lineage = database.lineage[database.lineage.len().saturating_sub(OFFERED_LINEAGE)..].to_vec();
            Some((self.geo_id(database), HandoverEnd { lsn: end.lsn, epoch: database.epoch, lineage }))
        };
        self.geo_databases(server).map(end).collect()
    }

    /// What this region says of each server that it shares with `region`. The digests are left to the sender.
    pub fn news_for(&self, region: &str) -> Vec<ServerNews> {
        let mut databases = BTreeMap::<ServerId, Vec<&Database>>::new();
        for database in self.databases.values().filter(|database| self.geo(database.server).is_some()) {
            databases.entry(database.server).or_default().push(database);
        }
        let of = |(server, geo): (&Server, &GeoServer)| {
            (server.id, self.server_news(server, geo, databases.get(&server.id).map_or(&[], Vec::as_slice)))
        };
        let mut all = BTreeMap::from_iter(self.geo_servers().filter(|(_, geo)| geo.region == region).map(of));
        for kept in self.tenants.dropped.values() {
            if let Some(news) = all.get_mut(&kept.record.server) {
                kept.tell_end(news);
            }
        }
        all.into_values().collect()
    }

    pub fn server_news(&self, server: &Server, geo: &GeoServer, databases: &[&Database]) -> ServerNews {
        let named = databases
            .iter()
            .filter(|database| !database.is_dropping() && self.lasting_name(database) == database.name);
        let is_shared = |database: &Database| self.geo_of(database).is_some();
        let (copied, uncopied): (Vec<&Database>, Vec<&Database>) =
            named.partition(|database| is_shared(database) && !database.is_creating());
        let whole = |database: &&Database| {
            Some((self.geo_id(database), self.database_value(database.id, &WHOLE_UNTIL)?))
        };
        let manifest = || ServerManifest {
            admin: server.admin.clone(),
            verifier: crate::access::Verifier(server.verifier.clone()),
            allow: server.allow.clone(),
            client_auth: server.client_auth,
            client_ca: server.client_ca.clone(),
            tls: self.access.tls.get(&server.id).copied(),
            max_databases: self.tenants.max_databases.get(&server.id).copied(),
            settings: ServerTravelPath::Region.carried(self.objectives.servers.get(&server.id)),
            roles: self.tenants.roles.get(&server.id).map(|roles| (**roles).clone()).unwrap_or_default(),
            databases: copied
                .iter()
                .map(|database| (self.geo_id(database), self.manifest_of(database)))
                .collect(),
            turned_off: uncopied.iter().filter(|of| !is_shared(of)).map(|of| self.geo_id(of)).collect(),
        };
        ServerNews {
            key: geo.key.clone(),
            name: server.name.clone(),
            ownership: geo.ownership.clone(),
            was_planned: geo.was_planned,
            is_ending: geo.is_ending,
            uncopied: uncopied.iter().map(|database| (database.name.clone(), is_shared(database))).collect(),
            whole_until: copied.iter().filter_map(whole).collect(),
            violations: self.violations_to_report(server, databases),
            commit_ends: BTreeMap::new(),
            copy_ends: BTreeMap::new(),
            digest: 0,
            manifest: (!geo.follows() && !geo.is_ending).then(manifest),
        }
    }

    fn manifest_of(&self, database: &Database) -> DatabaseManifest {
        DatabaseManifest {
            name: database.name.clone(),
            term: database.lineage.last().map_or(database.epoch, |entry| entry.epoch).primary,
            options: database.options,
            facts: TravelPath::Region.carried(self.database_facts.get(&database.id)),
            password: self.access.passwords.get(&database.id).cloned(),
        }
    }

    /// Whether only the other region has a database of that name, with whether a copy is about to follow.
    pub fn is_elsewhere(&self, server: Option<&str>, name: &str) -> Option<(&str, bool)> {
        let mut meant = self.geo_servers().filter(|(of, _)| server.is_none_or(|server| of.name == server));
        meant.find_map(|(_, geo)| {
            Some((geo.region.as_str(), geo.awaited.contains(name) || *geo.elsewhere.get(name)?))
        })
    }
}
