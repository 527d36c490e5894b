//! `CHECK CLUSTER`: has every node examine its machine and its ways to the others.

use super::StatementSpec;
use crate::checks::{NodeFindings, evaluate};
use crate::fleet::inspect_all;
use crate::inspection::{Inspected, Inspection};
use crate::permission::Permission;
use crate::result::{Column, StatementResult, text};
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::{NodeId, SqlError};
use std::sync::Arc;

pub const SPEC: StatementSpec = StatementSpec {
    words: &["CHECK", "CLUSTER"],
    permission: Permission::VIEWER,
    syntax: "CHECK CLUSTER",
    help: "checks the ports between the nodes, their clocks, flushes, /dev/shm, cgroups, versions and keys, and the map, databases and backups",
    example: "CHECK CLUSTER",
    parse: |_| Ok(Arc::new(CheckCluster)),
};

const COLUMNS: &[Column] = &[
    text(
        "check",
        "nodes, tcp, udp, clocks, flush, /dev/shm, cgroups, quorate, postgres, collations, access, key, map, databases or backups.",
    ),
    text("result", "ok; or warning or failed, with a row for each finding."),
    text("detail", "What was found."),
    text("hint", "What to do, or NULL."),
];

#[derive(Debug)]
struct CheckCluster;

impl AdminStatement for CheckCluster {
    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let (context, map, round) = (session.context.as_ref(), session.context.map(), rand::random());
        let timed = |node: NodeId| async move {
            let asked_ms = context.now_ms();
            let Inspected::Vitals(vitals) = context.inspect(node, Inspection::Vitals).await? else {
                return None;
            };
            Some((node, (asked_ms..=context.now_ms(), vitals)))
        };
        let examination =
            |answer| if let Inspected::Examination(found) = answer { Some(found) } else { None };
        let (vitals, examinations, throttles, (map_fault, unwell)) = tokio::join!(
            futures::future::join_all(map.nodes.keys().copied().map(timed)),
            inspect_all(context, Inspection::Examine { round }, examination),
            context.throttles(false),
            super::show_status::faults(session)
        );
        let heard = |answer| if let Inspected::Arrivals(nodes) = answer { Some(nodes) } else { None };
        let arrivals = inspect_all(context, Inspection::Arrivals { round }, heard).await;
        let found = NodeFindings {
            vitals: vitals.into_iter().flatten().collect(),
            examinations,
            arrivals,
            throttles,
            map_fault,
            unwell,
        };
        let rows = evaluate(&map, &found).into_iter();
        let rows =
            rows.map(|row| vec![row.check.into(), row.result.into(), row.detail.into(), row.hint.into()]);
        Ok(StatementResult::Rows { tag: "CHECK", columns: COLUMNS, rows: rows.collect() })
    }
}
