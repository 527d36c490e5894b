//! The commands that give a server a second region, and change which of the two owns it.

mod following;
mod guard;

use crate::backups::ArchiveLife;
use crate::copy_ends::COMMITS_END;
use crate::region_changes::FailoverRename;
use crate::regions::news::{ForcedCopy, GeoCommand, HeardNews, ServerNews};
use crate::regions::ownership::{RegionRole, ServerOwnership};
use crate::regions::servers::{GeoServer, HANDED_OVER, HandoverEnds, IS_SURPLUS, OWNER_TERM, WHOLE_UNTIL};
use crate::release::ReplayedFeature;
use crate::violations::{MAX_REPORT_CHARS, MAX_REPORTED};
use crate::{
    CommandError, CommandResult, Configuration, Database, DatabaseChange, DatabaseId, Epoch, Event,
    EventKind, Extensible, Facts, HistoryEntry, NodeId, PartitionMap, Phase, ReplicaId, ReplicaState,
    ServerId, TravelPath,
};
use std::collections::BTreeMap;

/// A forced failover skips more terms, and more versions of roles, than the lost region can have used unheard.
const JUMP: u64 = 1_000_000;

type Changed = Result<(), CommandError>;

impl Database {
    /// A following database gets members, so that an election can follow.
    fn open_with(&mut self, current: Configuration, epoch: Epoch, lineage: Vec<HistoryEntry>) {
        self.epoch = self.epoch.max(epoch);
        self.primary_since = self.epoch.next_primary();
        (self.current, self.lineage, self.phase) = (current, lineage, Phase::Stable);
    }

    /// The history stays empty, because the owner's may go on beyond this WAL. A replica that misses the election is rebuilt.
    pub(super) fn force_open(&mut self, current: Configuration, facts: Option<&Facts>) {
        let primary = self.epoch.primary.max(OWNER_TERM.of(facts).unwrap_or(0)).saturating_add(JUMP);
        self.open_with(current, Epoch::new(self.epoch.data_loss, primary, 0), Vec::new());
    }

    fn follow_region(&mut self) {
        (self.current, self.phase) = (Configuration::lone(ReplicaId::OTHER_REGION), Phase::Following);
        (self.lineage, self.version) = (Vec::new(), self.version + 1);
    }
}

impl PartitionMap {
    pub(super) fn apply_geo(&mut self, command: GeoCommand) -> Result<CommandResult, CommandError> {
        match command {
            GeoCommand::Set { server, region, now_ms } => {
                self.set_geo(self.id_of_server(server)?, region, now_ms)?
            }
            GeoCommand::Hear(heard) => self.hear(heard.0)?,
            GeoCommand::Drain { server, now_ms } => {
                let geo = self.geo_record(server)?;
                let next =
                    geo.ownership.drain().filter(|_| !geo.is_ending).ok_or_else(|| self.not_owned(server))?;
                if let Some(obstacle) = self.obstacle_to_switch(server) {
                    return Err(CommandError::Unsafe(obstacle));
                }
                for id in self.geo_ids(server) {
                    let database = self.idle_database(id)?.clone();
                    // So that the coordinator decides anew.
                    self.databases.insert(id, Database { version: database.version + 1, ..database });
                }
                self.set_role(server, next, None, now_ms)?;
                self.geo_mut(server)?.trouble = None;
            }
            GeoCommand::Offer { server, now_ms } => {
                let ownership = &self.geo_record(server)?.ownership;
                let next = self.handover_ends(server).and_then(|ends| ownership.offer(ends));
                self.set_role(server, next.ok_or_else(no_switch)?, None, now_ms)?;
            }
            GeoCommand::Cancel { server, why, coordinator, now_ms } => {
                let next = self.geo_record(server)?.ownership.cancel().ok_or_else(no_switch)?;
                self.set_role(server, next, Some(format!("the switch was given up: {why}")), now_ms)?;
                self.geo_mut(server)?.trouble = Some(why);
                self.reopen(server, coordinator)?;
            }
            GeoCommand::Force { server, copies, coordinator, now_ms } => {
                self.force(server, copies, coordinator, now_ms)?
            }
            GeoCommand::RecordEnd { database, drop, end } => {
                if let Some(kept) = self.tenants.dropped.get_mut(&database).filter(|kept| kept.number == drop)
                {
                    kept.facts.extend([COMMITS_END.entry(end.0)]);
                }
            }
            GeoCommand::AfterOutage { now_ms } => {
                let owned = self.geo_servers().filter(|(_, geo)| !geo.follows() && !geo.is_ending);
                for (server, geo) in Vec::from_iter(owned.map(|(server, geo)| (server.id, geo.clone()))) {
                    let why =
                        format!("this region was down, so it stays closed until {} answers", geo.region);
                    self.set_role(
                        server,
                        geo.ownership.after_outage(),
                        (!geo.is_closed()).then_some(why),
                        now_ms,
                    )?;
                }
            }
        }
        Ok(CommandResult::Done)
    }

    fn geo_record(&self, server: ServerId) -> Result<&GeoServer, CommandError> {
        let name = self.servers.get(&server).map_or("?", |server| &server.name);
        self.geo(server)
            .ok_or_else(|| CommandError::WrongPhase(format!("server \"{name}\" has no second region")))
    }

    fn geo_mut(&mut self, server: ServerId) -> Result<&mut GeoServer, CommandError> {
        let found = self.regions.servers.get_mut(&server).map(|geo| &mut geo.0);
        found.ok_or_else(|| CommandError::NoSuchServer(server.to_string()))
    }

    fn geo_ids(&self, server: ServerId) -> Vec<DatabaseId> {
        self.geo_databases(server).map(|database| database.id).collect()
    }

    fn set_geo(&mut self, server: ServerId, region: Option<String>, now_ms: u64) -> Changed {
        match (self.geo(server), region) {
            (None, None) => {}
            (None, Some(region)) => {
                if self.regions.peers().all(|(name, _)| *name != region) {
                    return Err(CommandError::NoSuchRegion(region));
                }
                let key = format!("{}/{}", self.cluster.unwrap_or_default(), self.next_id());
                let ownership = ServerOwnership::first(true);
                let geo = GeoServer { key, region, ownership, since_ms: now_ms, ..GeoServer::default() };
                self.regions.servers.insert(server, Extensible(geo));
            }
            (Some(geo), _) if !geo.ownership.may_serve() => return Err(self.not_owned(server)),
            (Some(_), None) => self.geo_mut(server)?.is_ending = true,
            (Some(geo), Some(region)) if geo.region == region && !geo.is_ending => {}
            (Some(geo), Some(_)) => {
                let next = if geo.is_ending { "wait until it has deleted them" } else { "RESET geo first" };
                return Err(CommandError::WrongPhase(format!(
                    "it has copies in region \"{}\"; {next}",
                    geo.region
                )));
            }
        }
        Ok(())
    }

    /// The owned servers go on alone.
    pub(super) fn forget_servers_of(&mut self, region: &str) -> Changed {
        let shared = Vec::from_iter(self.geo_servers().filter(|(_, geo)| geo.region == region));
        if let Some((server, geo)) = shared.iter().find(|(_, geo)| !geo.ownership.may_serve()) {
            return Err(CommandError::Unsafe(format!(
                "this region is the {} side of server \"{}\"; RESET geo at its owner, or FORCE FAILOVER here",
                if geo.follows() { "following" } else { "closed" },
                server.name
            )));
        }
        self.regions.servers.retain(|_, geo| geo.0.region != region);
        Ok(())
    }

    fn set_role(
        &mut self,
        server: ServerId,
        ownership: ServerOwnership<HandoverEnds>,
        event: Option<String>,
        now_ms: u64,
    ) -> Changed {
        let geo = self.geo_mut(server)?;
        if !ownership.follows() {
            geo.awaited.clear();
        }
        if geo.ownership.role != ownership.role {
            geo.since_ms = now_ms;
        }
        geo.was_planned &= geo.ownership.generation == ownership.generation;
        geo.ownership = ownership;
        let target = self.servers.get(&server).map(|server| server.name.clone()).unwrap_or_default();
        event.into_iter().for_each(|reason| self.record_geo(DatabaseId(0), target.clone(), reason, now_ms));
        Ok(())
    }

    fn record_geo(&mut self, database: DatabaseId, target: String, reason: String, at_ms: u64) {
        let (epoch, reported_by, from, to, steps) = Default::default();
        self.record(Event {
            id: 0,
            at_ms,
            database,
            target,
            kind: EventKind::Geo,
            epoch,
            reason,
            reported_by,
            from,
            to,
            steps,
        });
    }

    fn elect(&mut self, mut database: Database, coordinator: NodeId) -> Changed {
        database.change(DatabaseChange::Elect { coordinator })?;
        // No cover has elected this primary, so it answers for no other member (safety:repair-before-open).
        if database.has_member_under_repair() {
            return Err(CommandError::Unsafe("a member is incomplete or dropped".to_owned()));
        }
        database.version += 1;
        database.check().map_err(|broken| CommandError::Unsafe(broken.to_owned()))?;
        self.databases.insert(database.id, database);
        Ok(())
    }

    /// Opens a copy that has got its members. After a planned switch it lacks nothing, and has no `whole_until_ms`.
    fn take_over(
        &mut self,
        copy: Database,
        whole_until_ms: Option<u64>,
        coordinator: NodeId,
        now_ms: u64,
    ) -> Changed {
        let id = copy.id;
        self.elect(copy, coordinator)?;
        let whole = (WHOLE_UNTIL.0.to_owned(), whole_until_ms.map(|ms| ms.to_string()).unwrap_or_default());
        let facts = self.opening_facts(TravelPath::Region, self.database_facts.get(&id), [whole].into());
        self.set_database_facts(id, facts)?;
        self.availability.add_database(id, now_ms);
        Ok(())
    }

    /// The databases that had stopped for a switch.
    fn reopen(&mut self, server: ServerId, coordinator: NodeId) -> Changed {
        let stopped =
            self.databases_of(server).filter(|database| matches!(database.phase, Phase::HandingOver { .. }));
        Vec::from_iter(stopped.cloned())
            .into_iter()
            .try_for_each(|database| self.elect(database, coordinator))
    }

    fn force(
        &mut self,
        server: ServerId,
        copies: BTreeMap<DatabaseId, ForcedCopy>,
        coordinator: NodeId,
        now_ms: u64,
    ) -> Changed {
        let geo = self.geo_record(server)?.clone();
        let next = geo
            .ownership
            .force()
            .ok_or_else(|| CommandError::WrongPhase("this region owns it".to_owned()))?;
        for FailoverRename { database: id, name, is_local } in self.failover_renames(server) {
            let database = self.database(id)?.clone();
            if is_local {
                let reason =
                    format!("it is called {name} now, because {} had a database of that name", geo.region);
                self.record_geo(id, self.full_name(&database), reason, now_ms);
            }
            self.databases.insert(id, Database { name, version: database.version + 1, ..database });
        }
        for id in self.geo_ids(server).into_iter().filter(|_| geo.follows()) {
            let changed =
                || CommandError::WrongPhase("its databases have just changed; try again".to_owned());
            let ForcedCopy { configuration, whole_until_ms } =
                copies.get(&id).cloned().ok_or_else(changed)?;
            let mut database = self.database(id)?.clone();
            let Some(configuration) = configuration else {
                self.record_geo(
                    id,
                    self.full_name(&database),
                    "it is lost: no copy was seeded yet".to_owned(),
                    now_ms,
                );
                self.delete_copy(id, now_ms)?;
                continue;
            };
            database.force_open(configuration, self.database_facts.get(&id));
            self.take_over(database, whole_until_ms, coordinator, now_ms)?;
            self.note_fork(id);
            self.distrust_password(id);
        }
        if geo.follows() {
            // The lost region may have given the next numbers to roles, which its kept databases still know.
            self.tenants.roles.entry(server).or_default().version += JUMP;
        }
        self.set_role(
            server,
            next,
            Some(format!("an operator has forced a failover from {}", geo.region)),
            now_ms,
        )?;
        self.geo_mut(server)?.trouble = None;
        if self.supports_replayed(ReplayedFeature::Invariants) {
            // The names that only the lost region had are free, so that those databases can be restored.
            let geo = self.geo_mut(server)?;
            geo.elsewhere.clear();
            geo.reported_violations.clear();
        }
        self.reopen(server, coordinator)
    }

    /// The part of the other region's violations that the map stores.
    fn reported_in(&self, theirs: &ServerNews) -> Vec<String> {
        if theirs.violations.is_empty() || !self.supports_replayed(ReplayedFeature::Invariants) {
            return Vec::new();
        }
        let printable =
            |text: &String| text.chars().filter(|c| !c.is_control()).take(MAX_REPORT_CHARS).collect();
        theirs.violations.iter().take(MAX_REPORTED).map(printable).collect()
    }

    /// Whether the news change who owns the server, or answer a question about that.
    pub fn is_ownership_news(&self, region: &str, theirs: &ServerNews) -> bool {
        let known = self.geo_server_keyed(region, &theirs.key);
        known.is_some_and(|(_, geo)| geo.ownership.hear(&theirs.ownership, |_| true) != geo.ownership)
    }

    /// Whether [`GeoCommand::Hear`] would change anything for this server, without placing a database.
    pub fn is_news(&self, region: &str, theirs: &ServerNews) -> bool {
        let Some((server, geo)) = self.geo_server_keyed(region, &theirs.key) else {
            return theirs.manifest.is_some() && self.server_named(&theirs.name).is_none();
        };
        self.is_ownership_news(region, theirs)
            || geo.elsewhere != theirs.uncopied
            || geo.reported_violations != self.reported_in(theirs)
            || geo.follows() && (theirs.is_ending || theirs.manifest.is_some() && theirs.digest != geo.digest)
            || !self.heard_ends(server.id, theirs).is_empty()
    }

    /// The facts of the server's dropped databases that the news change.
    fn heard_ends(
        &self,
        server: ServerId,
        theirs: &ServerNews,
    ) -> Vec<(DatabaseId, (&'static str, Option<String>))> {
        if theirs.manifest.is_none() && theirs.commit_ends.is_empty() && theirs.copy_ends.is_empty() {
            return Vec::new();
        }
        let dropped = self.tenants.dropped.values().filter(|kept| kept.record.server == server);
        dropped.filter_map(|kept| Some((kept.record.id, kept.heard_end(theirs)?))).collect()
    }

    fn record_ends(&mut self, server: ServerId, theirs: &ServerNews) {
        for (id, (name, value)) in self.heard_ends(server, theirs) {
            let Some(kept) = self.tenants.dropped.get_mut(&id) else { continue };
            match value {
                Some(end) => kept.facts.insert(name.to_owned(), end),
                None => kept.facts.remove(name),
            };
        }
    }

    fn hear(&mut self, heard: HeardNews) -> Changed {
        let region = self.regions.all.get_mut(&heard.region).map(|region| &mut region.0);
        let region = region.filter(|region| region.revision == heard.revision);
        let region = region.ok_or_else(|| CommandError::WrongPhase("newer news are recorded".to_owned()))?;
        (region.revision, region.ended) = (region.revision + 1, heard.ending.clone());
        for theirs in &heard.news.servers {
            // One server that cannot be recorded must not hold up the switch of another.
            let recorded =
                self.all_or_nothing(|map| map.hear_of(theirs, &heard).map(|()| CommandResult::Done));
            let known = self.geo_server_keyed(&heard.region, &theirs.key).map(|(server, _)| server.id);
            if let (Err(error), Some(server)) = (recorded, known) {
                self.geo_mut(server)?.trouble = Some(error.to_string());
            }
        }
        // A server that this region has taken over meanwhile is not ended by its former owner.
        let kept = Vec::from_iter(self.geo_servers().map(|(_, geo)| geo.key.clone()));
        let region = self.regions.all.get_mut(&heard.region).into_iter();
        region.for_each(|region| region.0.ended.retain(|key| !kept.contains(key)));
        let is_over = |geo: &GeoServer| {
            geo.region == heard.region && geo.is_ending && heard.news.ended.contains(&geo.key)
        };
        self.regions.servers.retain(|_, geo| !is_over(&geo.0));
        Ok(())
    }

    fn hear_of(&mut self, theirs: &ServerNews, heard: &HeardNews) -> Changed {
        let server = match (self.geo_server_keyed(&heard.region, &theirs.key), &theirs.manifest) {
            (Some((server, _)), _) => server.id,
            (None, Some(manifest)) => self.begin_following(theirs, manifest, heard)?,
            (None, None) => return Ok(()),
        };
        self.geo_mut(server)?.elsewhere.clone_from(&theirs.uncopied);
        self.geo_mut(server)?.reported_violations = self.reported_in(theirs);
        let geo = self.geo_record(server)?.clone();
        if geo.follows()
            && !theirs.ownership.follows()
            && theirs.ownership.generation >= geo.ownership.generation
        {
            if theirs.is_ending {
                return self.end_following(server, heard.now_ms);
            }
            if let Some(manifest) = &theirs.manifest {
                // The owner may be closed, and wait for the answer below.
                let follow = |map: &mut PartitionMap| {
                    map.follow_manifest(server, (manifest, theirs.digest), heard)
                        .map(|()| CommandResult::Done)
                };
                if let Err(error) = self.all_or_nothing(follow) {
                    self.geo_mut(server)?.trouble = Some(error.to_string());
                }
            }
        }
        self.record_ends(server, theirs);
        let here = Vec::from_iter(
            self.geo_databases(server).map(|database| (self.geo_id(database), database.clone())),
        );
        let holds = |ends: &HandoverEnds| {
            let has_holders = |(id, database): &(String, Database)| {
                let holders = heard.holders.get(id).filter(|_| ends.contains_key(id));
                holders
                    .is_some_and(|all| all.members().all(|replica| database.replicas.contains_key(&replica)))
            };
            self.geo(server).is_some_and(|geo| geo.digest == theirs.digest)
                && here.len() == ends.len()
                && here.iter().all(has_holders)
                && self.obstacle_to_switch(server).is_none()
        };
        let (next, region, now_ms) =
            (geo.ownership.hear(&theirs.ownership, holds), &geo.region, heard.now_ms);
        match (&geo.ownership.role, &next.role, &theirs.ownership.role) {
            (RegionRole::Follower, RegionRole::Owner, RegionRole::Closed(Some(ends))) => {
                for (id, mut database) in here {
                    let end = &ends[&id];
                    database.open_with(heard.holders[&id].clone(), end.epoch.term(), end.lineage.clone());
                    self.take_over(database, None, heard.coordinator, now_ms)?;
                }
                self.set_role(
                    server,
                    next,
                    Some(format!("it has switched from {region} to this region")),
                    now_ms,
                )?;
                let geo = self.geo_mut(server)?;
                (geo.was_planned, geo.trouble) = (true, None);
            }
            (RegionRole::Closed(offer), RegionRole::Owner, _) => {
                let lacked_wal = || format!("{region} lacked the end of its WAL");
                let why = offer.as_ref().map(|_| self.obstacle_to_switch(server).unwrap_or_else(lacked_wal));
                self.set_role(
                    server,
                    next,
                    Some(format!("{region} has not taken it over, so it opens again")),
                    now_ms,
                )?;
                self.geo_mut(server)?.trouble = why;
                self.reopen(server, heard.coordinator)?;
            }
            (mine, RegionRole::Superseded, _) => {
                let is_planned = matches!(mine, RegionRole::Closed(Some(_)))
                    && theirs.was_planned
                    && theirs.ownership.generation == geo.ownership.generation + 1;
                self.geo_mut(server)?.awaited =
                    here.iter().map(|(_, database)| database.name.clone()).collect();
                for (id, database) in here {
                    match database.phase {
                        Phase::HandingOver { .. } if is_planned => self.follow_on(database, geo.since_ms)?,
                        _ => self.keep_surplus(
                            &database,
                            region,
                            theirs.whole_until.get(&id).copied(),
                            now_ms,
                        )?,
                    }
                }
                let how = if is_planned { "it has switched to" } else { "a failover was forced in" };
                self.set_role(
                    server,
                    next.follow().unwrap_or(next),
                    Some(format!("{how} {region}")),
                    now_ms,
                )?;
                let geo = self.geo_mut(server)?;
                (geo.digest, geo.trouble, geo.is_ending) = (0, None, false);
            }
            _ => self.set_role(server, next, None, now_ms)?,
        }
        Ok(())
    }

    /// The replicas that hold exactly the end of the WAL follow the new owner as they are. Others are seeded anew.
    fn follow_on(&mut self, mut database: Database, stopped_ms: u64) -> Changed {
        let Phase::HandingOver { end } = database.phase else { return Ok(()) };
        if self.supports_replayed(ReplayedFeature::FollowerUpkeep) {
            // The copies go on with the archive. If its fork is still unchecked, it counts as diverged, because only a
            // primary can check it.
            for archive in Vec::from_iter(self.backups.of(database.id).map(|record| record.id)) {
                self.archive_mut(archive).into_iter().for_each(|record| record.note_fork_check(false));
            }
        } else {
            let archive = self.backups.written(database.id).map(|record| record.id);
            self.end_archive(database.id, true, stopped_ms);
            if let Some(archive) = archive {
                self.archive_mut(archive)?
                    .facts
                    .insert(HANDED_OVER.to_owned(), format!("{} {}", end.timeline.0, end.lsn));
            }
        }
        self.availability.retire(&database, stopped_ms);
        self.availability.forget_database(database.id);
        let members = database.members();
        database
            .replicas
            .retain(|id, replica| members.contains(id) || replica.state == ReplicaState::Quarantined);
        database.follow_region();
        self.databases.insert(database.id, database);
        Ok(())
    }

    /// (safety:surplus-is-kept)
    fn keep_surplus(
        &mut self,
        database: &Database,
        region: &str,
        whole_until_ms: Option<u64>,
        now_ms: u64,
    ) -> Changed {
        let whole = (WHOLE_UNTIL.0.to_owned(), whole_until_ms.map(|ms| ms.to_string()).unwrap_or_default());
        self.set_database_facts(database.id, [IS_SURPLUS.entry(true), whole].into())?;
        let (name, id) = (self.full_name(database), database.id);
        if database.phase != Phase::Creating {
            let reason =
                format!("it may have commits that {region} lacks, and is kept as {id}; see SHOW GEO");
            self.record_geo(id, name, reason, now_ms);
        }
        self.set_apart(id, format!("a failover in region {region}"), now_ms)?;
        // Its archives are the history of the database that goes on, so a purge of this one must not take them along.
        let heir = DatabaseId(self.next_id());
        for former in Vec::from_iter(self.backups.of(id).map(|record| record.id)) {
            let Some(mut record) = self.backups.archives.remove(&former) else { continue };
            record.id.database = heir;
            if let ArchiveLife::Ended { unfinished, .. } = &mut record.life {
                *unfinished = None;
            }
            self.backups.archives.insert(record.id, record);
        }
        Ok(())
    }
}

fn no_switch() -> CommandError {
    CommandError::WrongPhase("no switch is at that step".to_owned())
}

#[cfg(test)]
mod tests;
