//! The commands and events that change the record of availability.

use crate::availability::{AvailabilityCommand, Interruption, InterruptionCause};
use crate::{CommandResult, DatabaseId, Event, EventKind, PartitionMap};

impl PartitionMap {
    pub(super) fn apply_availability(&mut self, command: AvailabilityCommand) -> CommandResult {
        match command {
            AvailabilityCommand::Begin { now_ms } => self.availability.begin(now_ms),
            AvailabilityCommand::Record(reports) => {
                reports.into_iter().for_each(|(database, report)| self.record_interruption(database, report));
            }
        }
        CommandResult::Done
    }

    pub(super) fn measure_event(&mut self, event: &Event) {
        match event.kind {
            EventKind::Created => self.availability.add_database(event.database, event.at_ms),
            // No node with a replica may be left to tell.
            EventKind::QuorumLost => {
                let cause = InterruptionCause::QuorumLost;
                let report = Interruption { from_ms: event.at_ms, until_ms: None, cause };
                self.record_interruption(event.database, report);
            }
            _ => {}
        }
    }

    fn record_interruption(&mut self, database: DatabaseId, report: Interruption) {
        if let Some(database) = self.databases.get(&database) {
            self.availability.record(database, report);
        }
    }
}
