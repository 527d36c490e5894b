//! The only code that changes the partition map. It is deterministic, so all Raft replicas compute the same map.

mod access;
mod archives;
mod availability;
mod databases;
mod facts;
mod fleet;
mod geo;
mod grants;
mod imports;
mod jobs;
mod names;
mod nodes;
mod objectives;
mod operations;
mod recovery;
mod region_keys;
mod regions;
mod restores;
mod roles;
mod servers;
mod sleep;
mod tenants;
mod transition;

pub use names::{check_database_name, check_name, check_node_name};

use crate::map::{MAX_ARCHIVE_EVENTS, MAX_EVENTS, MAX_THROTTLING_EVENTS};
use crate::release::ReplayedFeature;
use crate::{
    Command, CommandError, CommandResult, Database, DatabaseChange, DatabaseId, Epoch, Event, EventKind,
    Facts, PartitionMap,
};

impl PartitionMap {
    /// Applies one command, or refuses it and changes nothing.
    pub fn apply(&mut self, command: Command) -> Result<CommandResult, CommandError> {
        self.check_owner(&command)?;
        match command {
            Command::Access(crate::AccessCommand::AdoptPassword { database, .. })
                if self.refuses_own_password(database) =>
            {
                self.reset_password(database);
                Ok(CommandResult::Done)
            }
            Command::RegisterNode(record) => self.register_node(record),
            Command::CreateServer { name, admin, verifier } => self.create_server(name, admin, verifier),
            Command::DropServer { name } => self.drop_server(&name),
            Command::SetServerOption { server, option } => self.set_server_option(&server, option),
            Command::CreateDatabase { server, name, placement, now_ms } => {
                let create = |map: &mut Self| map.create_database(&server, name, &placement, now_ms);
                self.create_promising(&server, &Facts::new(), create)
            }
            Command::DropDatabase { server, name, now_ms } => self.purge_database(&server, &name, now_ms),
            Command::BeginSwitchover { database, to, now_ms } => self.begin_switchover(database, to, now_ms),
            Command::BeginPatientSwitchover { database, to, options, now_ms } => {
                self.begin_patient_switchover(database, to, options.0, now_ms)
            }
            Command::BeginMove { database, from, to, now_ms } => self.begin_move(database, from, to, now_ms),
            Command::BeginForceRecover { database, candidate, now_ms } => {
                self.begin_force_recover(database, candidate, now_ms)
            }
            Command::Keyed { key, command } => self.apply_keyed(key, *command),
            Command::Job(command) => self.apply_job(command),
            Command::CancelOperation { operation, attempt: None, because, now_ms }
                if self.jobs.contains_key(&operation) =>
            {
                self.cancel_job(operation, because, now_ms)
            }
            Command::CancelOperation { operation, attempt, because, now_ms } => {
                self.cancel_operation(operation, attempt, because, now_ms)
            }
            Command::Claim { operation, attempt, owner, now_ms } => {
                self.claim(operation, attempt, owner, now_ms)
            }
            Command::Advance { operation, attempt, step, change, now_ms } => {
                self.advance(operation, attempt, step, change, now_ms)
            }
            Command::EndOperation { operation, attempt, state, now_ms } => {
                self.operation_in_attempt(operation, attempt)?;
                self.end_operation(operation, state, now_ms)
            }
            Command::SetOption { server, name, option } => self.set_option(&server, &name, option),
            // Only an operator's operation may give up data (safety:loss-by-order-only).
            Command::Reconfigure { change: DatabaseChange::Recover { .. }, .. } => {
                Err(CommandError::Unsafe("a recovery by force is a step of an operator's order".to_owned()))
            }
            Command::Reconfigure { database, version, change } => self.reconfigure(database, version, change),
            Command::Batch(commands) => {
                Ok(CommandResult::Batch(commands.into_iter().map(|c| self.apply(c)).collect()))
            }
            Command::Atomic(commands) => self.all_or_nothing(|map| {
                commands.into_iter().try_fold(CommandResult::Done, |_, command| map.apply(command))
            }),
            Command::Record(event) => {
                self.record(event);
                Ok(CommandResult::Done)
            }
            Command::NameCluster(id) => match self.cluster {
                Some(known) => Err(CommandError::AlreadyExists(format!("the id of this cluster, {known},"))),
                None => {
                    self.cluster = Some(id);
                    Ok(CommandResult::Done)
                }
            },
            Command::SetNodeFacts { node, facts } => self.set_node_facts(node, facts),
            Command::SetDatabaseFacts { database, facts } => self.set_database_facts(database, facts),
            Command::CreateDatabaseWithFacts { server, name, placement, now_ms, facts } => self
                .create_promising(&server, &facts, |map| {
                    map.create_with_facts(
                        |map| map.create_database(&server, name, &placement, now_ms),
                        facts.clone(),
                    )
                }),
            Command::SetClusterSettings(settings) => self.set_cluster_settings(settings),
            Command::CreateToken { token, record, now_ms } => self.create_token(token, record, now_ms),
            Command::DropToken(token) => {
                self.roster.tokens.remove(&token);
                Ok(CommandResult::Done)
            }
            Command::AdmitNode { applicant, now_ms } => self.admit_node(*applicant, now_ms),
            Command::BeginRemoval(node) => self.begin_removal(node),
            Command::CancelRemoval(node) => self.cancel_removal(node),
            Command::EndRemoval(node) => self.end_removal(node),
            Command::SetObjective { owner, changes } => self.set_objective(owner, changes),
            Command::CreateTier { name, values } => self.create_tier(name, values),
            Command::DropTier(name) => self.drop_tier(&name),
            Command::Fleet(command) => self.apply_fleet(command),
            Command::Availability(command) => Ok(self.apply_availability(command)),
            Command::Access(command) => self.apply_access(command),
            Command::Tenant(command) => self.apply_tenant(command),
            Command::Backup(command) => self.apply_backup(command),
            Command::RecordUsage(batch) => {
                self.usage.record(batch);
                Ok(CommandResult::Done)
            }
            Command::Region(command) => self.apply_region(command),
            Command::Geo(command) => self.all_or_nothing(|map| map.apply_geo(command)),
            Command::WithEvent { command, mut event } => {
                let applied = self.apply(*command)?;
                event.epoch = self.databases.get(&event.database).map_or(Epoch::default(), |d| d.epoch);
                self.record(event);
                Ok(applied)
            }
        }
    }

    fn refuses_own_password(&self, id: DatabaseId) -> bool {
        self.databases.get(&id).is_some_and(|database| {
            match self.supports_replayed(ReplayedFeature::Invariants) {
                true => self.keeps_roles_local(database),
                false => self.follows_region(database.server),
            }
        })
    }

    fn record(&mut self, mut event: Event) {
        self.measure_event(&event);
        self.last_event += 1;
        event.id = self.last_event;
        self.events.push_back(event);
        self.keep_events(EventKind::is_throttling, MAX_THROTTLING_EVENTS);
        self.keep_events(EventKind::is_of_archive, MAX_ARCHIVE_EVENTS);
        while self.events.len() > MAX_EVENTS {
            self.events.pop_front();
        }
    }

    fn keep_events(&mut self, is_meant: fn(EventKind) -> bool, most: usize) {
        let meant = self.events.iter().enumerate().filter(|(_, event)| is_meant(event.kind));
        if let Some((oldest, _)) = meant.rev().nth(most) {
            self.events.remove(oldest);
        }
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn database(&self, id: DatabaseId) -> Result<&Database, CommandError> {
        self.databases.get(&id).ok_or_else(|| CommandError::NoSuchDatabase(id.to_string()))
    }
}
