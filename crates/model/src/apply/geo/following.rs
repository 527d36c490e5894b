//! Makes the follower's record of a server agree with the owner's manifest.

use super::Changed;
use crate::apply::facts::merged;
use crate::copy_ends::{COPIES_END, SHARED_ID};
use crate::regions::news::{DatabaseManifest, HeardNews, ServerManifest, ServerNews};
use crate::regions::ownership::ServerOwnership;
use crate::regions::servers::{GeoServer, OFF, ORIGIN, OWNER_TERM};
use crate::release::ReplayedFeature;
use crate::tenants::SERVER_DATABASE;
use crate::{
    CommandError, CommandResult, Database, DatabaseId, Epoch, Extensible, NodeId, OperationState,
    PartitionMap, Server, ServerId, TravelPath, check_database_name, objective, settings,
};
use std::collections::{BTreeMap, BTreeSet};

/// As many as a database has in its own region.
const COPIES: u32 = 3;
const NAMED_TROUBLES: usize = 3;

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
        let mut dropped = self.tenants.dropped.values().filter(|kept| kept.record.server == server);
        if dropped.all(|kept| kept.record.is_following() && !kept.is_surplus())
            && self.databases_of(server).next().is_none()
        {
            self.drop_server(&self.servers[&server].name.clone())?;
        }
        Ok(())
    }

    /// Its nodes delete the replicas that the map no longer has.
    pub(super) fn delete_copy(&mut self, id: DatabaseId, now_ms: u64) -> Changed {
        self.supersede(id, "the copies are deleted", now_ms)?;
        if self.backups.written(id).is_some() {
            self.end_archive(id, false, now_ms);
        }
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
            let origin = |id: &str| id.rsplit_once('/').map(|(origin, _)| origin.to_owned());
            if manifest.turned_off.contains(id) {
                self.delete_copy(*local, heard.now_ms)?;
            } else if manifest.databases.keys().any(|other| origin(other) == origin(id)) {
                // The owner has recovered it by force, from a replica that may have had less.
                self.keep_surplus(&self.database(*local)?.clone(), &heard.region, None, heard.now_ms)?;
            } else {
                self.set_apart(*local, format!("region {}", heard.region), heard.now_ms)?;
                self.record_copy_end(*local, id, heard);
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
        let (mut troubles, mut awaited) = (Vec::new(), BTreeSet::new());
        for (id, theirs) in &manifest.databases {
            let followed = match (here.get(id), heard.placements.get(id)) {
                (Some(local), _) => self.follow_database(*local, theirs),
                (None, _) if !self.databases.called(&theirs.name, Some(server)).is_empty() => {
                    Err(name_is_taken())
                }
                (None, Some(Ok(nodes))) => {
                    let add = |map: &mut PartitionMap| {
                        let local = map.add_copy(server, (id, theirs), nodes, heard.now_ms)?;
                        map.follow_database(local, theirs).map(|()| CommandResult::Done)
                    };
                    self.all_or_nothing(add).map(drop)
                }
                (None, Some(Err(why))) => Err(CommandError::Unsafe(why.clone())),
                (None, None) => Err(CommandError::Unsafe("it waits for its place".to_owned())),
            };
            if let Err(error) = followed {
                troubles.push(format!("{}: {error}", theirs.name));
                awaited.insert(theirs.name.clone());
            }
        }
        let geo = self.geo_mut(server)?;
        troubles.truncate(NAMED_TROUBLES);
        (geo.digest, geo.awaited) = (digest, awaited);
        geo.trouble = (!troubles.is_empty()).then(|| troubles.join("; "));
        Ok(())
    }

    fn record_copy_end(&mut self, dropped: DatabaseId, shared_id: &str, heard: &HeardNews) {
        if self.supports_replayed(ReplayedFeature::Invariants)
            && let Some(kept) = self.tenants.dropped.get_mut(&dropped)
        {
            kept.facts.insert(SHARED_ID.to_owned(), shared_id.to_owned());
            // The record may have one from a time when this region owned the database.
            kept.facts.remove(COPIES_END.0);
            kept.facts.extend(heard.copy_ends.get(shared_id).map(|end| COPIES_END.entry(end.0)));
        }
    }

    fn follow_server(&mut self, id: ServerId, manifest: &ServerManifest) -> Changed {
        if self.servers[&id].verifier != manifest.verifier.0
            && self.supports_replayed(ReplayedFeature::Invariants)
        {
            // Once this region owns the server, their former password would pass for a new one.
            let local = self.databases_of(id).filter(|database| !database.is_following());
            Vec::from_iter(local.map(|database| database.id))
                .into_iter()
                .for_each(|id| self.reset_password(id));
        }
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
        placement: &[NodeId],
        now_ms: u64,
    ) -> Result<DatabaseId, CommandError> {
        let malformed = || CommandError::InvalidName("its id cannot be read".to_owned());
        let (origin, data_loss) = id.rsplit_once('/').ok_or_else(malformed)?;
        let server = self.servers[&server].name.clone();
        let CommandResult::Operation { id: creation, database: local } =
            self.add_record(&server, theirs.name.clone(), placement, now_ms)?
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
        let is_taken =
            self.databases.called(&theirs.name, Some(ours.server)).iter().any(|other| other.id != id);
        if is_taken && !self.supports_replayed(ReplayedFeature::Invariants) {
            return Err(name_is_taken());
        }
        // All but the name follows even so, because a forced failover opens the copy.
        let name = if is_taken { &ours.name } else { &theirs.name }.clone();
        if (&ours.name, ours.options) != (&name, theirs.options) {
            let version = ours.version + 1;
            self.databases.insert(id, Database { name, version, options: theirs.options, ..ours });
        }
        let mut facts = self.database_facts.get(&id).cloned().unwrap_or_default();
        let former = self.carried_by_all_nodes(TravelPath::Region, Some(&facts));
        facts.retain(|name, _| !former.contains_key(name));
        facts.extend(self.carried_by_all_nodes(TravelPath::Region, Some(&theirs.facts)));
        self.database_facts.insert(id, merged(Some(&facts), [OWNER_TERM.entry(theirs.term)].into())?);
        self.access.passwords.remove(&id);
        self.access.passwords.extend(theirs.password.clone().map(|former| (id, former)));
        if is_taken { Err(name_is_taken()) } else { Ok(()) }
    }
}

fn name_is_taken() -> CommandError {
    CommandError::Unsafe(
        "the following region has a database of its own by that name; drop it there".to_owned(),
    )
}
