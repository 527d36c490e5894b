//! Builds the entries of the event log. An event shares a command with its change, so a crash never separates
//! them.

use super::Actor;
use crate::coordinator::inbox::PendingProposal;
use crate::decide::{self, EventDraft, Trigger};
use quorate_clock::unix_ms;
use quorate_model::tenants::IS_NEW;
use quorate_model::{Command, Database, DatabaseChange, DatabaseId, Epoch, Event, EventKind, PartitionMap};

impl Actor {
    /// The event that is to be recorded with a change, or with the end of an operation.
    pub(super) fn event(&self, map: &PartitionMap, database: &Database, note: EventDraft) -> Option<Event> {
        let event = Event {
            id: 0,
            at_ms: unix_ms(),
            database: database.id,
            // A database has another name while it takes or gives up a place.
            target: match database.operation.and_then(|id| map.operations.get(&id)) {
                Some(operation) if !database.is_established() => operation.target.clone(),
                _ => map.full_name(database),
            },
            kind: EventKind::Dropped,
            epoch: Epoch::default(),
            reason: String::new(),
            reported_by: None,
            from: None,
            to: None,
            steps: Vec::new(),
        };
        match note {
            EventDraft::Nothing => None,
            EventDraft::Event { kind, reason, from, to } => Some(Event { kind, reason, from, to, ..event }),
            EventDraft::Reconfigured => {
                let progress = self.progress.get(&database.id)?;
                // Wakes are many, and would push the failovers out of the log.
                if progress.is_wake() && decide::failover::is_reelection(progress) {
                    let steps = self.laps.get(&database.id).map(|laps| laps.steps());
                    tracing::debug!(database = event.target, ?steps, "awake");
                    return None;
                }
                // The map itself begins the election of a database that is brought back.
                if progress.trigger.is_none()
                    && map.has_flag(database.id, &IS_NEW)
                    && !map.is_just_taken_over(database.id)
                {
                    let (reason, to) = ("undrop database".to_owned(), Some(database.current.primary));
                    let steps =
                        self.laps.get(&database.id).map(|laps| laps.steps().to_vec()).unwrap_or_default();
                    return Some(Event { kind: EventKind::Created, reason, to, steps, ..event });
                }
                // The trigger is lost if the proposal that began the election timed out and took effect later.
                let former = database.previous.first().unwrap_or(&database.current).primary;
                // So does it for a database that this region takes over, or takes back.
                let of_region = map.geo_of(database).map(|_| Trigger {
                    switchover: true,
                    ..Trigger::new("this region opens it".to_owned(), self.me, former)
                });
                let unknown = Trigger::new(
                    "the election began while the map was unavailable".to_owned(),
                    self.me,
                    former,
                );
                let trigger = progress.trigger.as_ref().or(of_region.as_ref()).unwrap_or(&unknown);
                let replaced = decide::failover::replaced_by_reelection(database, progress);
                let kind = if decide::failover::is_reelection(progress) && replaced.is_none() {
                    EventKind::Reelection
                } else if trigger.switchover {
                    EventKind::Switchover
                } else {
                    EventKind::Failover
                };
                Some(Event {
                    kind,
                    reason: trigger.reason.clone(),
                    reported_by: trigger.reported_by,
                    from: Some(replaced.unwrap_or(trigger.from)),
                    to: Some(database.current.primary),
                    steps: self.laps.get(&database.id).map(|laps| laps.steps().to_vec()).unwrap_or_default(),
                    ..event
                })
            }
        }
    }

    /// Logs an event that the map accepted.
    pub(super) fn recorded(
        &mut self,
        map: &PartitionMap,
        id: DatabaseId,
        change: Option<&DatabaseChange>,
        event: Option<Event>,
    ) {
        let Some(event) = event else { return };
        if !event.steps.is_empty() {
            self.laps.remove(&id);
        }
        let epoch = map.databases.get(&id).map_or(Epoch::default(), |d| d.epoch);
        tracing::info!(database = event.target, event = event.kind.name(), %epoch, reason = event.reason, ?change, "recorded");
    }
}

impl PendingProposal {
    /// Attaches the proposal's event, if any, to `command`.
    pub(super) fn with_event(&self, command: Command) -> Command {
        match self {
            PendingProposal::Change(_, Some(event)) | PendingProposal::Operation(Some(event)) => {
                Command::WithEvent { command: Box::new(command), event: event.clone() }
            }
            _ => command,
        }
    }
}
