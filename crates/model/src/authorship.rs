//! Which node may propose which command. What an operator can order, every node may, since each has an admin port.

use crate::jobs::JobCommand;
use crate::{AccessCommand, Command, DatabaseChange, NodeId};

impl Command {
    /// Why `node` may not propose this, if so.
    pub fn objection_to(&self, node: NodeId, leads: bool) -> Option<&'static str> {
        match self {
            Command::RegisterNode(record) if record.id != node => Some("a node registers only itself"),
            Command::SetNodeFacts { node: of, .. } if *of != node => Some("a node describes only itself"),
            Command::Access(AccessCommand::RecordOrder(order)) if order.node != node => {
                Some("a node records only the orders that it took")
            }
            Command::Reconfigure {
                change: DatabaseChange::DropReplica { .. } | DatabaseChange::Wake { .. },
                ..
            } => None,
            Command::Reconfigure { .. }
            | Command::Claim { .. }
            | Command::Advance { .. }
            | Command::EndOperation { .. } => {
                (!leads).then_some("only the map's leader reconfigures databases")
            }
            Command::Job(JobCommand::Begin { .. }) => None,
            Command::Job(_) => (!leads).then_some("only the map's leader carries out jobs"),
            Command::Keyed { command, .. } | Command::WithEvent { command, .. } => {
                command.objection_to(node, leads)
            }
            Command::Batch(commands) | Command::Atomic(commands) => {
                commands.iter().find_map(|command| command.objection_to(node, leads))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{DatabaseId, NodeRecord};

    #[test]
    fn wrapping_a_command_does_not_hide_it() {
        let (me, other) = (NodeId(1), NodeId(2));
        let wrapped = |command| {
            let command = Box::new(Command::Batch(vec![Command::Atomic(vec![command])]));
            Command::Keyed { key: "k".into(), command }
        };
        let register = wrapped(Command::RegisterNode(NodeRecord::sample(me)));
        assert!(register.objection_to(me, false).is_none() && register.objection_to(other, true).is_some());
        let [operator, client, statement] = Default::default();
        let outcome = crate::access::AuditOutcome::Done;
        let order = crate::access::AuditRecord {
            id: 0,
            at_ms: 0,
            took_ms: 0,
            node: me,
            operator,
            client,
            statement,
            outcome,
            is_minor: false,
        };
        let record = wrapped(Command::Access(AccessCommand::RecordOrder(order)));
        assert!(record.objection_to(me, false).is_none() && record.objection_to(other, true).is_some());
        let change = DatabaseChange::Elect { coordinator: me };
        let elect = wrapped(Command::Reconfigure { database: DatabaseId(1), version: 1, change });
        assert!(elect.objection_to(me, true).is_none() && elect.objection_to(me, false).is_some());
    }
}
