//! The commands that begin, claim, advance, cancel and end operations.

use crate::facts::travel::with_rule;
use crate::map::MAX_ENDED_OPERATIONS;
use crate::operation::{MAX_KEY, may_force_recover};
use crate::release::ReplayedFeature;
use crate::{
    BackupCommand, Command, CommandError, CommandResult, Database, DatabaseChange, DatabaseId, NodeId,
    Operation, OperationId, OperationKind, OperationState, OperationStep, PartitionMap, Phase, Replica,
    ReplicaId, ReplicaState, SwitchoverOptions, TenantCommand,
};

/// A fact of a database: its latest patient switchover, with the options.
const SWITCHOVER_OPTIONS: &str = with_rule("switchover_options");

impl PartitionMap {
    /// Begins an operation once for each key.
    pub(super) fn apply_keyed(
        &mut self,
        key: String,
        command: Command,
    ) -> Result<CommandResult, CommandError> {
        if key.is_empty() || key.len() > MAX_KEY {
            return Err(CommandError::InvalidName(format!("a key has 1 to {MAX_KEY} bytes")));
        }
        if let Some(job) = self.job_keyed(&key) {
            return Err(CommandError::KeyTaken { key, operation: job.id });
        }
        if let Some(known) = self.operation_keyed(&key) {
            if repeats(&command, known) {
                return Ok(CommandResult::Operation { id: known.id, database: known.database });
            }
            return Err(CommandError::KeyTaken { key, operation: known.id });
        }
        let applied = self.apply(command)?;
        if let CommandResult::Operation { id, .. } = applied
            && let Some(operation) = self.operations.get_mut(&id)
        {
            operation.key = Some(key);
        }
        Ok(applied)
    }

    pub(super) fn running(&mut self, id: OperationId) -> Result<&mut Operation, CommandError> {
        let operation = self.operations.get_mut(&id).ok_or(CommandError::NoSuchOperation(id))?;
        if operation.state.is_over() {
            return Err(CommandError::WrongPhase(format!("operation {id} has already ended")));
        }
        Ok(operation)
    }

    /// The operation, if it still is in this attempt (safety:steps-once).
    pub(super) fn operation_in_attempt(
        &mut self,
        id: OperationId,
        attempt: u32,
    ) -> Result<&mut Operation, CommandError> {
        let operation = self.running(id)?;
        if operation.attempt != attempt {
            return Err(CommandError::Superseded { operation: id, attempt: operation.attempt });
        }
        Ok(operation)
    }

    pub(super) fn claim(
        &mut self,
        id: OperationId,
        attempt: u32,
        owner: NodeId,
        now_ms: u64,
    ) -> Result<CommandResult, CommandError> {
        let operation = self.operation_in_attempt(id, attempt)?;
        operation.attempt += 1;
        operation.owner = Some(owner);
        operation.updated_ms = now_ms;
        Ok(CommandResult::Attempt(operation.attempt))
    }

    pub(super) fn advance(
        &mut self,
        id: OperationId,
        attempt: u32,
        step: OperationStep,
        change: Option<(u64, DatabaseChange)>,
        now_ms: u64,
    ) -> Result<CommandResult, CommandError> {
        let operation = self.operation_in_attempt(id, attempt)?;
        let database = operation.database;
        // Only a forced recovery that is not cancelled may give up data (safety:loss-by-order-only).
        let is_recovery = matches!(operation.kind, OperationKind::ForceRecover { .. })
            && operation.state == OperationState::Running;
        let opens_restore = operation.kind == OperationKind::RestoreDatabase
            && matches!(change, Some((_, DatabaseChange::Stabilize { .. })));
        if opens_restore {
            self.check_replaceable(database)?;
        }
        if matches!(change, Some((_, DatabaseChange::Recover { .. }))) && !is_recovery {
            return Err(CommandError::Unsafe(format!("operation {id} is not a running forced recovery")));
        }
        let applied = match change {
            Some((version, change)) => self.reconfigure(database, version, change)?,
            None => CommandResult::Done,
        };
        let operation = self.operation_in_attempt(id, attempt)?;
        operation.step = step;
        operation.updated_ms = now_ms;
        if opens_restore {
            self.finish_restore(id, database, now_ms)?;
        }
        Ok(applied)
    }

    pub(super) fn cancel_operation(
        &mut self,
        id: OperationId,
        attempt: Option<u32>,
        because: Option<String>,
        now_ms: u64,
    ) -> Result<CommandResult, CommandError> {
        let operation = match attempt {
            Some(attempt) => self.operation_in_attempt(id, attempt)?,
            None => self.operations.get_mut(&id).ok_or(CommandError::NoSuchOperation(id))?,
        };
        operation
            .can_be_cancelled()
            .map_err(|reason| CommandError::NotCancellable { operation: id, reason: reason.to_owned() })?;
        operation.state = OperationState::Cancelling { because };
        operation.updated_ms = now_ms;
        let (database, creating) = (operation.database, operation.kind.is_creation());
        if let Some(record) = self.databases.get_mut(&database) {
            // A create is rolled back by a drop.
            if creating {
                record.phase = Phase::Dropping;
                record.previous.clear();
            }
            record.version += 1;
        }
        Ok(CommandResult::Operation { id, database })
    }

    pub(super) fn drop_database(
        &mut self,
        server: &str,
        name: &str,
        now_ms: u64,
    ) -> Result<CommandResult, CommandError> {
        let target = format!("{server}.{name}");
        if self.server_named(server).is_none() {
            return Err(CommandError::NoSuchServer(server.to_owned()));
        }
        let database =
            self.database_named(server, name).ok_or_else(|| CommandError::NoSuchDatabase(target.clone()))?;
        let id = database.id;
        if database.phase == Phase::Dropping {
            return Err(CommandError::WrongPhase(format!("database \"{target}\" is already being dropped")));
        }
        // A drop supersedes any other operation. The record stays until the drop ends.
        self.supersede(id, "the database is being dropped", now_ms)?;
        self.end_archive(id, true, now_ms);
        if let Some(database) = self.databases.get_mut(&id) {
            self.availability.retire(database, now_ms);
            database.phase = Phase::Dropping;
            database.version += 1;
        }
        Ok(self.begin_operation(id, OperationKind::DropDatabase, target, now_ms))
    }

    /// Fails the database's running operation, if it has one. A restore whose result has the name has succeeded.
    pub(super) fn supersede(&mut self, id: DatabaseId, why: &str, now_ms: u64) -> Result<(), CommandError> {
        if let Some(operation) = self.database(id)?.operation {
            let state = match self.running(operation)?.step {
                OperationStep::Replacing { .. } => OperationState::Done,
                _ => OperationState::Failed(why.to_owned()),
            };
            self.end_operation(operation, state, now_ms)?;
        }
        Ok(())
    }

    pub(super) fn idle_database(&self, id: DatabaseId) -> Result<&Database, CommandError> {
        let database = self.database(id)?;
        if let Some(operation) = database.operation {
            return Err(CommandError::Busy(operation));
        }
        if database.is_following() {
            return Err(self.not_owned(database.server));
        }
        if !matches!(database.phase, Phase::Stable | Phase::Asleep | Phase::Waking) {
            return Err(CommandError::WrongPhase(format!(
                "database \"{}\" is {}; wait until it is stable",
                self.full_name(database),
                database.phase.name()
            )));
        }
        Ok(database)
    }

    pub(super) fn begin_switchover(
        &mut self,
        id: DatabaseId,
        to: Option<NodeId>,
        now_ms: u64,
    ) -> Result<CommandResult, CommandError> {
        let database = self.idle_database(id)?;
        let target = self.full_name(database);
        if let Some(node) = to {
            if !self.nodes.contains_key(&node) {
                return Err(CommandError::NoSuchNode(node.to_string()));
            }
            if database.primary_node() == Some(node) {
                return Err(CommandError::Unsafe(format!(
                    "{} already holds the primary of \"{target}\"",
                    self.name_of(node)
                )));
            }
            if !database.replicas_on(node).any(|r| database.current.voters.contains(&r)) {
                return Err(CommandError::Unsafe(format!(
                    "{} holds no voter of \"{target}\", so it cannot become its primary",
                    self.name_of(node)
                )));
            }
        }
        Ok(self.begin_operation(id, OperationKind::Switchover { to }, target, now_ms))
    }

    pub(super) fn begin_patient_switchover(
        &mut self,
        id: DatabaseId,
        to: Option<NodeId>,
        options: SwitchoverOptions,
        now_ms: u64,
    ) -> Result<CommandResult, CommandError> {
        let mut next = self.clone();
        let begun = next.begin_switchover(id, to, now_ms)?;
        let stored = serde_json::to_string(&(next.database(id)?.operation, options)).unwrap_or_default();
        next.set_database_facts(id, [(SWITCHOVER_OPTIONS.to_owned(), stored)].into())?;
        *self = next;
        Ok(begun)
    }

    pub fn switchover_options(&self, operation: &Operation) -> SwitchoverOptions {
        let stored = self.database_fact(operation.database, SWITCHOVER_OPTIONS);
        let stored =
            stored.and_then(|text| serde_json::from_str::<(OperationId, SwitchoverOptions)>(text).ok());
        stored.filter(|(id, _)| *id == operation.id).map(|(_, options)| options).unwrap_or_default()
    }

    /// Entry nodes then hold new transactions, so that the primary's node can check sessions that no longer change.
    pub fn is_switching_harmlessly(&self, database: &Database) -> bool {
        let operation = || self.operations.get(&database.operation?);
        matches!(database.phase, Phase::Switching { .. })
            && operation().is_some_and(|operation| self.switchover_options(operation).is_harmless)
    }

    pub(super) fn begin_move(
        &mut self,
        id: DatabaseId,
        from: NodeId,
        to: NodeId,
        now_ms: u64,
    ) -> Result<CommandResult, CommandError> {
        let database = match self.database(id)? {
            database if database.is_following() && database.operation.is_none() => database,
            _ => self.idle_database(id)?,
        };
        let target = self.full_name(database);
        self.check_takes_replicas(to)?;
        let node = &self.nodes[&to];
        let moved = database.replicas_on(from).next().ok_or_else(|| {
            CommandError::Unsafe(format!("{} holds no replica of \"{target}\"", self.name_of(from)))
        })?;
        if database.replicas_on(to).next().is_some() {
            return Err(CommandError::Unsafe(format!(
                "{} already holds a replica of \"{target}\"",
                self.name_of(to)
            )));
        }
        if moved == database.current.primary {
            return Err(CommandError::Unsafe(format!(
                "{} holds the primary of \"{target}\"; switch over to another node first",
                self.name_of(from)
            )));
        }
        let clash = database.copies().filter(|id| *id != moved).any(|id| {
            let record = database.node_of(id).and_then(|n| self.nodes.get(&n));
            record.is_some_and(|n| n.fault_domain == node.fault_domain)
        });
        if clash {
            return Err(CommandError::Unsafe(format!(
                "fault domain \"{}\" of {} already holds a replica of \"{target}\"",
                node.fault_domain, node.name
            )));
        }
        let built = ReplicaId(self.next_id());
        if let Some(database) = self.databases.get_mut(&id) {
            database.replicas.insert(built, Replica { node: to, state: ReplicaState::Up });
            database.version += 1;
        }
        let kind = OperationKind::MoveReplica { from: moved, from_node: from, to, built };
        Ok(self.begin_operation(id, kind, target, now_ms))
    }

    pub(super) fn begin_force_recover(
        &mut self,
        id: DatabaseId,
        candidate: Option<NodeId>,
        now_ms: u64,
    ) -> Result<CommandResult, CommandError> {
        let database = self.database(id)?;
        let target = self.full_name(database);
        may_force_recover(database, self.supports_replayed(ReplayedFeature::RecoveryWhilePromoting))
            .map_err(|reason| CommandError::WrongPhase(format!("database \"{target}\": {reason}")))?;
        if let Some(node) = candidate {
            if !self.nodes.contains_key(&node) {
                return Err(CommandError::NoSuchNode(node.to_string()));
            }
            if database.replicas_on(node).next().is_none() {
                return Err(CommandError::Unsafe(format!(
                    "{} holds no replica of \"{target}\"",
                    self.name_of(node)
                )));
            }
        }
        let same = database.operation.and_then(|o| self.operations.get(&o));
        if let Some(under_way) = same.filter(|o| matches!(o.kind, OperationKind::ForceRecover { .. })) {
            return Err(CommandError::Busy(under_way.id));
        }
        self.supersede(id, "the database is being recovered by force", now_ms)?;
        Ok(self.begin_operation(id, OperationKind::ForceRecover { candidate }, target, now_ms))
    }

    pub(super) fn begin_operation(
        &mut self,
        database: DatabaseId,
        kind: OperationKind,
        target: String,
        now_ms: u64,
    ) -> CommandResult {
        let id = OperationId(self.next_id());
        let operation = Operation {
            id,
            key: None,
            kind,
            database,
            target,
            step: OperationStep::Recorded,
            attempt: 0,
            owner: None,
            state: OperationState::Running,
            started_ms: now_ms,
            updated_ms: now_ms,
        };
        self.operations.insert(id, operation);
        if let Some(record) = self.databases.get_mut(&database) {
            record.operation = Some(id);
            record.version += 1;
        }
        CommandResult::Operation { id, database }
    }

    pub(super) fn end_operation(
        &mut self,
        id: OperationId,
        state: OperationState,
        now_ms: u64,
    ) -> Result<CommandResult, CommandError> {
        let operation = self.running(id)?;
        operation.state = state;
        operation.updated_ms = now_ms;
        let database = operation.database;
        if operation.kind == OperationKind::RestoreDatabase {
            self.backups.restores.remove(&database);
        }
        let record = self.databases.get_mut(&database).filter(|d| d.operation == Some(id));
        if let Some(record) = record {
            record.operation = None;
            record.version += 1;
            // Removed in the same command, so that a client that waited for the drop can reuse the name.
            if record.phase == Phase::Dropping {
                self.remove_database(database);
            }
        }
        let ended: Vec<OperationId> =
            self.operations.values().filter(|o| o.state.is_over()).map(|o| o.id).collect();
        for old in ended.iter().take(ended.len().saturating_sub(MAX_ENDED_OPERATIONS)) {
            self.operations.remove(old);
        }
        Ok(CommandResult::Done)
    }
}

/// Whether `command` repeats the one that began `operation`, and so may use the same key.
fn repeats(command: &Command, operation: &Operation) -> bool {
    match (command, &operation.kind) {
        (Command::CreateDatabase { server, name, .. }, OperationKind::CreateDatabase)
        | (Command::CreateDatabaseWithFacts { server, name, .. }, OperationKind::CreateDatabase)
        | (Command::Tenant(TenantCommand::Create { server, name, .. }), OperationKind::CreateDatabase)
        | (Command::Tenant(TenantCommand::Drop { server, name, .. }), OperationKind::DropDatabase)
        | (Command::DropDatabase { server, name, .. }, OperationKind::DropDatabase) => {
            operation.target == format!("{server}.{name}")
        }
        (Command::Backup(BackupCommand::Restore(restore)), OperationKind::RestoreDatabase) => {
            operation.target == format!("{}.{}", restore.server, restore.name)
        }
        (
            Command::BeginSwitchover { database, to, .. }
            | Command::BeginPatientSwitchover { database, to, .. },
            OperationKind::Switchover { to: asked },
        ) => operation.database == *database && to == asked,
        (
            Command::BeginMove { database, from, to, .. },
            OperationKind::MoveReplica { from_node, to: target, .. },
        ) => operation.database == *database && from == from_node && to == target,
        (
            Command::BeginForceRecover { database, candidate, .. },
            OperationKind::ForceRecover { candidate: asked },
        ) => operation.database == *database && candidate == asked,
        _ => false,
    }
}
