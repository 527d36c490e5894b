//! The commands that create a database and change its record.

use super::names::check_name;
use super::transition::wrong_phase;
use crate::map::{MAX_REPLICAS, RESERVED_DATABASES};
use crate::release::ReplayedFeature;
use crate::{
    CommandError, CommandResult, Configuration, Database, DatabaseChange, DatabaseId, DatabaseOption,
    DatabaseOptions, Epoch, NodeId, OperationKind, PartitionMap, Phase, Replica, ReplicaId, ReplicaState,
};

/// A replica that has missed more promotions counts as divergent, and is rebuilt.
const MAX_LINEAGE: usize = 64;

impl PartitionMap {
    pub(super) fn create_database(
        &mut self,
        server: &str,
        name: String,
        placement: &[NodeId],
        now_ms: u64,
    ) -> Result<CommandResult, CommandError> {
        check_name("database", &name)?;
        if RESERVED_DATABASES.contains(&name.as_str()) {
            return Err(CommandError::InvalidName(format!("database name \"{name}\" is reserved")));
        }
        self.record_database(server, name, placement, now_ms)
    }

    /// The caller has checked that the name is usable.
    pub(super) fn record_database(
        &mut self,
        server: &str,
        name: String,
        placement: &[NodeId],
        now_ms: u64,
    ) -> Result<CommandResult, CommandError> {
        self.check_free_in_other_region(self.id_of_server(server.to_owned())?, &name)?;
        self.add_record(server, name, placement, now_ms)
    }

    /// Without the check for the other region, so that a copy can have its owner's name.
    pub(super) fn add_record(
        &mut self,
        server: &str,
        name: String,
        placement: &[NodeId],
        now_ms: u64,
    ) -> Result<CommandResult, CommandError> {
        let server_id =
            self.server_named(server).ok_or_else(|| CommandError::NoSuchServer(server.to_owned()))?.id;
        if self.database_named(server, &name).is_some() {
            return Err(CommandError::database_exists(format!("{server}.{name}")));
        }
        if let Some(most) = self.reached_limit() {
            return Err(CommandError::LimitReached(format!("this cluster holds at most {most} databases")));
        }
        let least = if self.makes_single_copies() { 1 } else { 2 };
        if placement.len() < least || placement.len() > MAX_REPLICAS {
            return Err(CommandError::Unsafe("a database needs at least two copies".to_owned()));
        }
        placement.iter().try_for_each(|node| self.check_takes_replicas(*node))?;
        let id = DatabaseId(self.next_id());
        let replicas: Vec<(ReplicaId, Replica)> = placement
            .iter()
            .map(|node| (ReplicaId(self.next_id()), Replica { node: *node, state: ReplicaState::Up }))
            .collect();
        let primary = replicas[0].0;
        let current =
            Configuration::of(replicas.iter().map(|(id, _)| *id)).unwrap_or(Configuration::single(primary));
        let target = format!("{server}.{name}");
        let database = Database {
            id,
            server: server_id,
            name,
            version: 1,
            epoch: Epoch::new(0, 1, 0),
            phase: Phase::Creating,
            current,
            primary_since: Epoch::new(0, 1, 0),
            previous: Vec::new(),
            copies: replicas.len() as u32,
            replicas: replicas.into_iter().collect(),
            lineage: Vec::new(),
            operation: None,
            options: DatabaseOptions::default(),
        };
        self.databases.insert(id, database);
        Ok(self.begin_operation(id, OperationKind::CreateDatabase, target, now_ms))
    }

    pub(super) fn set_option(
        &mut self,
        server: &str,
        name: &str,
        option: DatabaseOption,
    ) -> Result<CommandResult, CommandError> {
        if self.server_named(server).is_none() {
            return Err(CommandError::NoSuchServer(server.to_owned()));
        }
        let id = self.database_named(server, name).map(|d| d.id);
        let database = id.and_then(|id| self.databases.get_mut(&id));
        let database = database.ok_or_else(|| CommandError::NoSuchDatabase(format!("{server}.{name}")))?;
        let mut options = database.options;
        options.set(option);
        if options != database.options {
            database.options = options;
            database.version += 1;
        }
        Ok(CommandResult::Done)
    }

    /// A repair begins only beside an elected candidate, and never while a node of release 0.9 would refuse the entry
    /// (safety:repair-before-open).
    fn check_repair(&self, before: &Database, after: &Database) -> Result<(), CommandError> {
        let has_candidate = matches!(before.phase, Phase::Promoting { .. });
        let repairs_member = after.has_member_under_repair() && !before.has_member_under_repair();
        if repairs_member && !has_candidate {
            return Err(CommandError::Unsafe(
                "a replica that is incomplete or dropped cannot be a member".to_owned(),
            ));
        }
        let sets_aside = has_candidate && before.copies().any(|replica| after.is_quarantined(replica));
        if (repairs_member || sets_aside) && !self.supports_replayed(ReplayedFeature::Verdicts) {
            return Err(CommandError::Unsafe("this repair needs release 0.10 on every node".to_owned()));
        }
        Ok(())
    }

    pub(super) fn reconfigure(
        &mut self,
        id: DatabaseId,
        version: u64,
        change: DatabaseChange,
    ) -> Result<CommandResult, CommandError> {
        let found = self.database(id)?.version;
        if found != version {
            return Err(CommandError::Stale { database: id, expected: version, found });
        }
        if change == DatabaseChange::Remove {
            if self.database(id)?.phase != Phase::Dropping {
                return Err(CommandError::WrongPhase(
                    "only a database that is being dropped can be removed".to_owned(),
                ));
            }
            self.remove_database(id);
            return Ok(CommandResult::Done);
        }
        let mut next = self.database(id)?.clone();
        if matches!(change, DatabaseChange::HandOver { .. }) && !self.is_draining(&next) {
            return Err(CommandError::Stale { database: id, expected: version, found });
        }
        let sleep_facts = self.sleep_facts(&next, &change)?;
        let slept_ms = if let DatabaseChange::Sleep { now_ms, .. } = change { Some(now_ms) } else { None };
        let mut applied = CommandResult::Version(version + 1);
        if let DatabaseChange::AllocateReplica { node } = change {
            self.check_takes_replicas(node)?;
            if next.phase == Phase::Dropping || next.phase == Phase::Creating {
                return Err(wrong_phase(&next, "get another replica"));
            }
            if next.replicas.len() >= MAX_REPLICAS || next.replicas_on(node).next().is_some() {
                return Err(CommandError::Unsafe(format!(
                    "{node} cannot take another replica of this database"
                )));
            }
            let replica = ReplicaId(self.next_id());
            next.replicas.insert(replica, Replica { node, state: ReplicaState::Up });
            applied = CommandResult::Replica(replica);
        } else if let DatabaseChange::Relocate { replica, node } = change {
            self.relocate(&mut next, replica, node)?;
        } else {
            next.change(change)?;
        }
        if next.lineage.len() > MAX_LINEAGE && self.supports_replayed(ReplayedFeature::Density) {
            next.lineage.drain(..next.lineage.len() - MAX_LINEAGE);
        }
        next.version = version + 1;
        next.check().map_err(|broken| CommandError::Unsafe(broken.to_owned()))?;
        self.check_repair(self.database(id)?, &next)?;
        if !sleep_facts.is_empty() {
            self.set_database_facts(id, sleep_facts)?;
        }
        if let Some(now_ms) = slept_ms {
            self.availability.end(&next, now_ms);
        }
        if next.epoch.data_loss > self.database(id)?.epoch.data_loss {
            self.distrust_password(id);
        }
        self.databases.insert(id, next);
        Ok(applied)
    }

    pub(super) fn remove_database(&mut self, id: DatabaseId) {
        // No decision about the dropped database may fit the record that returns.
        if self.tenants.dropped.contains_key(&id)
            && let Some((last, kept)) = self.databases.get(&id).zip(self.tenants.dropped.get_mut(&id))
        {
            kept.record.version = last.version;
        }
        self.databases.remove(&id);
        self.database_facts.remove(&id);
        self.availability.forget_database(id);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::map::MAX_DATABASES_BEFORE_0_6;
    use crate::{Command, NodeRecord};

    #[test]
    fn the_limit_of_release_0_5_holds_while_a_node_runs_it() {
        let register = |id, version: &str| {
            Command::RegisterNode(NodeRecord { version: version.into(), ..NodeRecord::sample(NodeId(id)) })
        };
        let create = |number: usize| Command::CreateDatabase {
            server: "s".into(),
            name: format!("d{number}"),
            placement: vec![NodeId(1), NodeId(2)],
            now_ms: 0,
        };
        let mut map = PartitionMap::default();
        map.apply(register(1, "0.6.0")).unwrap();
        map.apply(register(2, "0.5.0")).unwrap();
        map.apply(Command::CreateServer { name: "s".into(), admin: "a".into(), verifier: "x".into() })
            .unwrap();
        for number in 0..MAX_DATABASES_BEFORE_0_6 {
            map.apply(create(number)).unwrap();
        }
        let one_more = create(MAX_DATABASES_BEFORE_0_6);
        assert!(matches!(map.apply(one_more.clone()), Err(CommandError::LimitReached(_))));
        map.apply(register(2, "0.6.0")).unwrap();
        map.apply(one_more).unwrap();
    }
}

#[cfg(test)]
mod lineage_tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::position::{Relation, fork, relate};
    use crate::{Command, HistoryEntry, Lsn, NodeRecord, Position, Timeline};

    fn promotion(number: u32) -> HistoryEntry {
        let epoch = Epoch::new(0, number.into(), 0);
        HistoryEntry {
            epoch,
            timeline: Timeline(number),
            start_lsn: Lsn(number.into()),
            uuid: uuid::Uuid::nil(),
        }
    }

    fn lineage_after_100_promotions(version: &str) -> Vec<HistoryEntry> {
        let mut map = PartitionMap::default();
        let nodes = [NodeId(1), NodeId(2)];
        for node in nodes {
            let record = NodeRecord { version: version.into(), ..NodeRecord::sample(node) };
            map.apply(Command::RegisterNode(record)).unwrap();
        }
        map.apply(Command::CreateServer { name: "s".into(), admin: "a".into(), verifier: "x".into() })
            .unwrap();
        map.create_database("s", "d".into(), &nodes, 0).unwrap();
        let id = map.database_named("s", "d").unwrap().id;
        map.databases.get_mut(&id).unwrap().lineage = (1..100).map(promotion).collect();
        let change = DatabaseChange::Stabilize { lineage: Some(promotion(100)) };
        map.reconfigure(id, map.databases[&id].version, change).unwrap();
        map.databases[&id].lineage.clone()
    }

    #[test]
    fn the_lineage_is_bounded_once_all_nodes_do_that_and_forgotten_wal_is_divergent() {
        assert_eq!(lineage_after_100_promotions("0.9.0").len(), 100);
        let lineage = lineage_after_100_promotions("0.10.0");
        assert_eq!(lineage, Vec::from_iter((37..=100).map(promotion)));
        let [forgotten, oldest] = [36, 37].map(promotion).map(|entry| Position {
            epoch: entry.epoch,
            lsn: entry.start_lsn,
            timeline: entry.timeline,
        });
        assert_eq!(relate(&lineage, &oldest), Relation::Prefix);
        assert_eq!((relate(&lineage, &forgotten), fork(&lineage, &forgotten)), (Relation::Divergent, None));
    }
}
