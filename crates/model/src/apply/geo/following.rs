//! Makes the follower's record of a server agree with the owner's manifest.

use super::Changed;
use crate::apply::facts::merged;
use crate::queries::is_copied_fact;
use crate::regions::news::{DatabaseManifest, HeardNews, ServerManifest, ServerNews};
use crate::regions::ownership::ServerOwnership;
use crate::regions::servers::{GeoServer, OFF, ORIGIN, OWNER_TERM};
use crate::tenants::SERVER_DATABASE;
use crate::{
    CommandError, CommandResult, Database, DatabaseId, Epoch, Extensible, Facts, NodeId, OperationState,
    PartitionMap, Server, ServerId, check_database_name, objective, settings,
};
use std::collections::BTreeMap;

/// As many as a database has in its own region.
const COPIES: u32 = 3;

impl PartitionMap {
    pub(super) fn begin_following(
        &mut self,
        theirs: &ServerNews,
        manifest: &ServerManifest,
        heard: &HeardNews,
    ) -> Result<ServerId, CommandError> {
        self.create_server(theirs.name.clone(), manifest.admin.clone(), manifest.verifier.0.clone())?;
        let server = self.id_of_server(theirs.name.clone())?;
        let ownership =
            ServerOwnership { generation: theirs.ownership.generation, ..ServerOwnership::first(false) };
        let (key, region) = (theirs.key.clone(), heard.region.clone());
        let geo = GeoServer { key, region, ownership, since_ms: heard.now_ms, ..GeoServer::default() };
        self.regions.servers.insert(server, Extensible(geo));
        Ok(server)
    }

    /// The server stays, as one of this region alone, if it has a database of its own here.
    pub(super) fn end_following(&mut self, server: ServerId, now_ms: u64) -> Changed {
        self.geo_ids(server).into_iter().try_for_each(|id| self.delete_copy(id, now_ms))?;
        self.regions.servers.remove(&server);
        let has_surplus =
            self.tenants.dropped.values().any(|kept| kept.record.server == server && kept.is_surplus());
        if !has_surplus && self.databases_of(server).next().is_none() {
            self.drop_server(&self.servers[&server].name.clone())?;
        }
        Ok(())
    }

    /// Its nodes delete the replicas that the map no longer has.
    pub(super) fn delete_copy(&mut self, id: DatabaseId, now_ms: u64) -> Changed {
        self.supersede(id, "the copies are deleted", now_ms)?;
        self.remove_database(id);
        self.access.passwords.remove(&id);
        Ok(())
    }

    /// Drops a database with its data kept. If it is brought back, it is another one, which stays in this region.
    pub(super) fn set_apart(&mut self, id: DatabaseId, by: String, now_ms: u64) -> Changed {
        let origin = format!("{}/{}", self.cluster.unwrap_or_default(), self.next_id());
        let off = objective::as_facts(&[(settings::GEO.name.to_owned(), OFF.to_owned())].into());
        self.set_database_facts(id, off.into_iter().chain([(ORIGIN.to_owned(), origin)]).collect())?;
        self.vacate_name(id, by, now_ms).map(drop)
    }

    pub(super) fn follow_manifest(
        &mut self,
        server: ServerId,
        (manifest, digest): (&ServerManifest, u64),
        heard: &HeardNews,
    ) -> Changed {
        self.follow_server(server, manifest)?;
        let here = BTreeMap::from_iter(
            self.geo_databases(server).map(|database| (self.geo_id(database), database.id)),
        );
        for (id, local) in here.iter().filter(|(id, _)| !manifest.databases.contains_key(*id)) {
            match manifest.turned_off.contains(id) {
                true => self.delete_copy(*local, heard.now_ms)?,
                false => self.set_apart(*local, format!("region {}", heard.region), heard.now_ms)?,
            }
        }
        // Two may have exchanged their names.
        for (id, theirs) in &manifest.databases {
            let renamed = here
                .get(id)
                .and_then(|local| self.databases.get(local))
                .filter(|ours| ours.name != theirs.name);
            if let Some(ours) = renamed.cloned() {
                self.databases
                    .insert(ours.id, Database { name: format!("{}${}", theirs.name, ours.id), ..ours });
            }
        }
        let mut trouble = None;
        for (id, theirs) in &manifest.databases {
            let followed = self.all_or_nothing(|map| {
                let local = match here.get(id) {
                    Some(local) => *local,
                    None => map.add_copy(server, (id, theirs), heard.placements.get(id), heard.now_ms)?,
                };
                map.follow_database(local, theirs).map(|()| CommandResult::Done)
            });
            trouble = trouble.or(followed.err().map(|error| format!("{}: {error}", theirs.name)));
        }
        let geo = self.geo_mut(server)?;
        (geo.digest, geo.trouble) = (digest, trouble);
        Ok(())
    }

    fn follow_server(&mut self, id: ServerId, manifest: &ServerManifest) -> Changed {
        let ServerManifest { verifier, allow, client_auth, client_ca, .. } = manifest.clone();
        let server =
            Server { verifier: verifier.0, allow, client_auth, client_ca, ..self.servers[&id].clone() };
        self.servers.insert(id, server);
        self.access.tls.remove(&id);
        self.access.tls.extend(manifest.tls.map(|rule| (id, rule)));
        self.tenants.max_databases.remove(&id);
        self.tenants.max_databases.extend(manifest.max_databases.map(|limit| (id, limit)));
        match merged(None, manifest.settings.clone())? {
            settings if settings.is_empty() => self.objectives.servers.remove(&id),
            settings => self.objectives.servers.insert(id, settings),
        };
        manifest.roles.check()?;
        self.tenants.roles.insert(id, manifest.roles.clone().into());
        Ok(())
    }

    fn add_copy(
        &mut self,
        server: ServerId,
        (id, theirs): (&str, &DatabaseManifest),
        placement: Option<&Result<Vec<NodeId>, String>>,
        now_ms: u64,
    ) -> Result<DatabaseId, CommandError> {
        let placement = placement.cloned().unwrap_or(Err("it waits for its place".to_owned()));
        let malformed = || CommandError::InvalidName("its id cannot be read".to_owned());
        let (origin, data_loss) = id.rsplit_once('/').ok_or_else(malformed)?;
        let (server, placement) =
            (self.servers[&server].name.clone(), placement.map_err(CommandError::Unsafe)?);
        let CommandResult::Operation { id: creation, database: local } =
            self.record_database(&server, theirs.name.clone(), &placement, now_ms)?
        else {
            return Err(malformed());
        };
        // Nothing is created: each replica seeds itself.
        self.end_operation(creation, OperationState::Done, now_ms)?;
        self.operations.remove(&creation);
        let epoch = Epoch::new(data_loss.parse().map_err(|_| malformed())?, 1, 0);
        let mut record =
            Database { epoch, primary_since: epoch, copies: COPIES, ..self.database(local)?.clone() };
        record.follow_region();
        self.databases.insert(local, record);
        self.set_database_facts(local, [(ORIGIN.to_owned(), origin.to_owned())].into()).map(|_| local)
    }

    fn follow_database(&mut self, id: DatabaseId, theirs: &DatabaseManifest) -> Changed {
        let ours = self.database(id)?.clone();
        if theirs.name != SERVER_DATABASE {
            check_database_name(&theirs.name)?;
        }
        if self.databases.called(&theirs.name, Some(ours.server)).iter().any(|other| other.id != id) {
            return Err(CommandError::AlreadyExists("a database of that name in this region".to_owned()));
        }
        if (&ours.name, ours.options) != (&theirs.name, theirs.options) {
            let (name, version) = (theirs.name.clone(), ours.version + 1);
            self.databases.insert(id, Database { name, version, options: theirs.options, ..ours });
        }
        let own =
            self.database_facts.get(&id).into_iter().flatten().filter(|(name, _)| !is_copied_fact(name));
        let copied = theirs.facts.iter().filter(|(name, _)| is_copied_fact(name));
        let facts = Facts::from_iter(own.chain(copied).map(|(name, value)| (name.clone(), value.clone())));
        self.database_facts.insert(id, merged(Some(&facts), [OWNER_TERM.entry(theirs.term)].into())?);
        self.access.passwords.remove(&id);
        self.access.passwords.extend(theirs.password.clone().map(|former| (id, former)));
        Ok(())
    }
}
