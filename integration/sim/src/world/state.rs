//! Writes the cluster's state to the trace, to explain why it makes no progress.

use super::SimWorld;
use crate::node::SimNode;
use crate::trace;
use quorate_model::NodeId;

impl SimWorld {
    pub fn trace_state(&self) {
        for record in self.map().databases.values() {
            trace::note(&format!(
                "STATE {} version {} epoch {} {:?} {:?} previous {:?} replicas {:?} operation {:?}",
                record.id,
                record.version,
                record.epoch,
                record.phase,
                record.current,
                record.previous,
                record.replicas,
                record.operation
            ));
        }
        for node in &self.nodes {
            node.as_kernel(|| trace_node(node));
        }
        trace::running(NodeId(0));
    }
}

fn trace_node(node: &SimNode) {
    let Some(live) = node.live() else {
        trace::note("STATE down, or opening its map");
        return;
    };
    let health = node.health();
    let leadership = *live.map.leadership().borrow();
    let voters = live.map.voters();
    let fault = live.map.fault().borrow().clone();
    let versions: Vec<u64> = live.view.borrow().databases.values().map(|record| record.version).collect();
    trace::note(&format!(
        "STATE {health:?} {leadership:?} voters {voters:?} versions {versions:?} map fault {fault:?}"
    ));
    let Some(agent) = &live.agent else {
        trace::note("STATE waiting for the map");
        return;
    };
    trace::note(&format!("STATE {:?} flush wait {:?}", agent.verdicts(), agent.flush_wait()));
    for report in agent.reports() {
        trace::note(&format!(
            "STATE {} of {}: {:?} {:?} promise {} at {:?} streaming {:?} gate {:?} {:?}",
            report.replica,
            report.database,
            report.role,
            report.run,
            report.promise,
            report.position,
            report.streaming,
            report.gate,
            report.details
        ));
    }
}
