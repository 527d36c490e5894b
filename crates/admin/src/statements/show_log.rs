//! `SHOW LOG` and `SHOW FILES`: what lies on the nodes, read through any of them.

use super::StatementSpec;
use crate::fleet::inspect_node;
use crate::inspection::{InspectFiles, InspectLog};
use crate::language::cursor::TokenCursor;
use crate::permission::Permission;
use crate::result::{Column, ResultRow, StatementResult, text};
use crate::statement::{AdminStatement, SharedStatement, StatementContext};
use futures::StreamExt;
use quorate_model::{DatabaseName, NodeId, PartitionMap, ReplicaId, SqlError, lookup};
use std::sync::Arc;

pub const LOG: StatementSpec = StatementSpec {
    words: &["SHOW", "LOG"],
    permission: Permission::OPERATOR,
    syntax: "SHOW LOG [OF s.d] [NODE node] [LINES n]",
    help: "lists the last 100 lines of the logs of a database's instances, or else of the daemons, by time",
    example: "SHOW LOG OF shop.app LINES 20",
    parse: parse_log,
};

pub const FILES: StatementSpec = StatementSpec {
    words: &["SHOW", "FILES"],
    permission: Permission::OPERATOR,
    syntax: "SHOW FILES OF NODE node",
    help: "returns a node's configuration, metrics and latest logs, for a report",
    example: "SHOW FILES OF NODE n1",
    parse: |cursor| {
        cursor.keyword("OF")?;
        cursor.keyword("NODE")?;
        Ok(Arc::new(ShowFiles { node: cursor.name("the name of a node")? }))
    },
};

const LOG_COLUMNS: &[Column] = &[
    text("node", "The node's name."),
    text("replica", "The replica's id. NULL for a daemon."),
    text("line", "The line. A daemon has the last megabyte since its start."),
];
const FILE_COLUMNS: &[Column] = &[text("file", "Its name in a report."), text("content", "Its text.")];

const DEFAULT_LINES: usize = 100;
const MAX_LINES: usize = 10_000;
const NODES_AT_ONCE: usize = 16;

fn parse_log(cursor: &mut TokenCursor<'_>) -> Result<SharedStatement, SqlError> {
    let database = cursor.accept("OF").then(|| cursor.database()).transpose()?;
    let node = cursor.accept("NODE").then(|| cursor.name("the name of a node")).transpose()?;
    let lines = cursor.accept("LINES").then(|| cursor.text_or_number("a number of lines")).transpose()?;
    let lines =
        lines.map_or(Some(DEFAULT_LINES), |text| text.parse().ok()).filter(|n| (1..=MAX_LINES).contains(n));
    let lines =
        lines.ok_or_else(|| SqlError::invalid_value(format!("LINES is a number from 1 to {MAX_LINES}")))?;
    Ok(Arc::new(ShowLog { database, node, lines }))
}

#[derive(Debug)]
struct ShowLog {
    database: Option<DatabaseName>,
    node: Option<String>,
    lines: usize,
}

impl AdminStatement for ShowLog {
    fn columns(&self) -> &'static [Column] {
        LOG_COLUMNS
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let map = session.context.map();
        let mut sources: Vec<(NodeId, Option<ReplicaId>)> = match &self.database {
            Some(name) => {
                lookup::database(&map, name)?.replicas.iter().map(|(id, r)| (r.node, Some(*id))).collect()
            }
            None => map.nodes.keys().map(|node| (*node, None)).collect(),
        };
        if let Some(name) = &self.node {
            let only = lookup::node(&map, name)?.id;
            sources.retain(|(node, _)| *node == only);
            if sources.is_empty() {
                return Err(SqlError::unknown_object(format!("{name} has no replica of this database"))
                    .hint("SHOW REPLICAS lists where they are."));
            }
        }
        let mut unanswered = sources.len();
        let ask = |(node, replica)| async move {
            (
                node,
                replica,
                inspect_node(session.context.as_ref(), node, InspectLog { replica, lines: self.lines }).await,
            )
        };
        let (mut answers, mut all) =
            (futures::stream::iter(sources).map(ask).buffered(NODES_AT_ONCE), Vec::new());
        while let Some((node, replica, answer)) = answers.next().await {
            let Some(lines) = answer else {
                session.warn(silence(&map, node)).await;
                continue;
            };
            unanswered = 0;
            let row = |line: String| -> ResultRow {
                vec![map.name_of(node).into(), replica.map(|id| id.to_string()).into(), line.into()]
            };
            all.extend(with_times(lines).map(|(time, line)| (time, row(line))));
            all.sort_by(|a: &(String, ResultRow), b| a.0.cmp(&b.0));
            all.drain(..all.len().saturating_sub(self.lines));
        }
        if unanswered > 0 {
            return Err(SqlError::wrong_state("no log could be read").hint("Read it on that machine."));
        }
        Ok(StatementResult::Rows {
            tag: "SHOW",
            columns: LOG_COLUMNS,
            rows: all.into_iter().map(|(_, row)| row).collect(),
        })
    }
}

/// Each line with the time at its beginning, or with that of the line that it continues. Both kinds of log are in UTC.
fn with_times(lines: Vec<String>) -> impl Iterator<Item = (String, String)> {
    const TIME: usize = "2026-03-01 07:05:09.042".len();
    lines.into_iter().scan(String::new(), |time, line| {
        if let Some(own) = line.get(..TIME).filter(|own| own.starts_with(|c: char| c.is_ascii_digit())) {
            own.clone_into(time);
        }
        Some((time.clone(), line))
    })
}

#[derive(Debug)]
struct ShowFiles {
    node: String,
}

fn silence(map: &PartitionMap, node: NodeId) -> String {
    format!("{} does not answer", map.name_of(node))
}

impl AdminStatement for ShowFiles {
    fn columns(&self) -> &'static [Column] {
        FILE_COLUMNS
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let node = lookup::node(&session.context.map(), &self.node)?.id;
        let Some(files) = inspect_node(session.context.as_ref(), node, InspectFiles).await else {
            return Err(SqlError::wrong_state(silence(&session.context.map(), node)).hint("See SHOW NODES."));
        };
        let rows = files.into_iter().map(|(name, text)| vec![name.into(), text.into()]).collect();
        Ok(StatementResult::Rows { tag: "SHOW", columns: FILE_COLUMNS, rows })
    }
}
