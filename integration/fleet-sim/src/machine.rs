//! A modelled node: replicas that are nothing but their reports, and that obey after a fixed time.

use crate::assumed;
use quorate_model::{
    Database, GateReport, InstanceRole, Lsn, NodeId, Position, ReplicaId, ReplicaReport, RunState, Timeline,
};
use quorate_reconfig_agent::decide::{Fenced, Order, OrderAction, OrderError, OrderReply, PromoteReply};
use quorate_reconfig_agent::pacing::is_news;
use std::collections::BTreeMap;
use std::time::Duration;

const END_OF_LOG: Lsn = Lsn(0x3000_0000);

#[derive(Default)]
pub struct ModelledMachine {
    pub is_lost: bool,
    pub replicas: BTreeMap<ReplicaId, ReplicaReport>,
    /// Reports that wait for a push.
    pub news: Vec<ReplicaReport>,
    /// Until when each processor is busy with failovers.
    busy_until: [Duration; assumed::PROCESSORS],
}

/// A replica that works as its record says.
pub fn working(database: &Database, replica: ReplicaId, node: NodeId) -> ReplicaReport {
    let (term, leads) = (database.epoch.term(), database.current.primary == replica);
    let timeline = database.lineage.last().map_or(Timeline(1), |entry| entry.timeline);
    ReplicaReport {
        run: RunState::Running,
        role: if leads { InstanceRole::Primary } else { InstanceRole::Standby },
        promise: term,
        position: Some(Position { epoch: term, lsn: END_OF_LOG, timeline }),
        timeline,
        streaming: (!leads).then_some(term),
        flush_lsn: END_OF_LOG,
        gate: if leads { GateReport::Open(term) } else { GateReport::Closed },
        pid: Some(100_000),
        data_directory: format!("/var/lib/quorate/replicas/{replica}/data"),
        socket: format!("/run/quorate/{replica}"),
        size_bytes: 1 << 30,
        details: Default::default(),
        ..ReplicaReport::absent(database.id, replica, node)
    }
}

impl ModelledMachine {
    /// When an order that arrives now is carried out.
    pub fn done_at(&mut self, action: &OrderAction, now: Duration) -> Duration {
        match action {
            OrderAction::Fence => now + assumed::FENCE,
            OrderAction::Open => now + assumed::OPEN,
            OrderAction::Promote { .. } => {
                self.busy_until.sort();
                let begins = self.busy_until[0].max(now);
                self.busy_until[0] = begins + assumed::FAILOVER_CPU;
                begins + assumed::PROMOTE
            }
            _ => now + assumed::BARRIER,
        }
    }

    pub fn set(&mut self, report: ReplicaReport) {
        let before = self.replicas.insert(report.replica, report.clone());
        self.news.extend(before.is_none_or(|before| is_news(&before, &report)).then_some(report));
    }

    pub fn obey(&mut self, order: &Order, lease_left: Duration) -> Result<OrderReply, OrderError> {
        let (replica, term) = (order.replica, order.epoch.term());
        let mut report = self.replicas.get(&replica).ok_or(OrderError::NotHere(replica))?.clone();
        if report.promise > term {
            return Err(OrderError::Promised { replica, promise: report.promise });
        }
        report.promise = term;
        let leads = report.role == InstanceRole::Primary;
        let reply = match &order.action {
            OrderAction::Fence => {
                (report.gate, report.streaming) = (GateReport::Closed, None);
                let (position, role, lease_left_ms) =
                    (report.position, report.role, lease_left.as_millis() as u64);
                OrderReply::Fenced(Fenced { position, role, lease_left_ms, note: String::new() })
            }
            OrderAction::Promote { uuid, .. } => {
                let timeline = Timeline(report.timeline.0 + u32::from(!leads));
                (report.role, report.timeline) = (InstanceRole::Primary, timeline);
                report.position = Some(Position { epoch: term, lsn: END_OF_LOG, timeline });
                OrderReply::Promoted(PromoteReply {
                    promoted: !leads,
                    since: term,
                    timeline,
                    history: (1..timeline.0).map(|left| (Timeline(left), END_OF_LOG)).collect(),
                    rows: vec![(term, timeline)],
                    lsn: END_OF_LOG,
                    uuid: *uuid,
                })
            }
            OrderAction::Attach { history, .. } => {
                report.timeline = history.last().map_or(report.timeline, |entry| entry.timeline);
                report.position = Some(Position { epoch: term, lsn: END_OF_LOG, timeline: report.timeline });
                report.streaming = Some(term);
                OrderReply::Done
            }
            OrderAction::Barrier { .. } if leads => OrderReply::Passed { lsn: END_OF_LOG },
            OrderAction::Open if leads => {
                report.gate = GateReport::Open(term);
                OrderReply::Done
            }
            other => return Err(OrderError::Instance(format!("{} is not expected", other.kind().name()))),
        };
        self.set(report);
        Ok(reply)
    }
}
