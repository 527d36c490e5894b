//! `SHOW OBJECTIVES` and `SHOW TIERS`: the values in force.

use super::StatementSpec;
use crate::permission::Permission;
use crate::result::{Column, ResultRow, StatementResult, text};
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::objective::{BUILT_IN_TIERS, TIER};
use quorate_model::{Facts, Objective, PartitionMap, SqlError, Term};
use std::sync::Arc;

pub const OBJECTIVES: StatementSpec = StatementSpec {
    words: &["SHOW", "OBJECTIVES"],
    permission: Permission::VIEWER,
    syntax: "SHOW OBJECTIVES",
    help: "lists the objectives of servers, and those in force for databases",
    example: "SHOW OBJECTIVES",
    parse: |_| Ok(Arc::new(ShowObjectives { of_tiers: false })),
};

pub const TIERS: StatementSpec = StatementSpec {
    words: &["SHOW", "TIERS"],
    permission: Permission::VIEWER,
    syntax: "SHOW TIERS",
    help: "lists the built-in tiers and one's own",
    example: "SHOW TIERS",
    parse: |_| Ok(Arc::new(ShowObjectives { of_tiers: true })),
};

const TERM: Column = text("term", "The name to use in `SET (…)`. Terms that are not listed are unlimited.");
const VALUE: Column = text("value", "With its unit.");
const OBJECTIVE_COLUMNS: &[Column] = &[
    text("tenant", "A server, or a database as server.database."),
    TERM,
    VALUE,
    text("source", "database, server, or tier and its name."),
];
const TIER_COLUMNS: &[Column] = &[text("tier", "The tier's name."), TERM, VALUE];

#[derive(Debug)]
struct ShowObjectives {
    of_tiers: bool,
}

#[async_trait::async_trait]
impl AdminStatement for ShowObjectives {
    fn columns(&self) -> &'static [Column] {
        if self.of_tiers { TIER_COLUMNS } else { OBJECTIVE_COLUMNS }
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let map = session.fresh_map().await;
        let rows = if self.of_tiers { tiers(&map) } else { objectives(&map) };
        Ok(StatementResult::Rows { tag: "SHOW", columns: self.columns(), rows })
    }
}

fn rows(name: &str, objective: Objective) -> impl Iterator<Item = (Term, ResultRow)> {
    let row = move |term: Term| {
        Some((term, vec![name.into(), term.name().into(), term.unit().show(objective.get(term)?).into()]))
    };
    Term::ALL.into_iter().filter_map(row)
}

fn tiers(map: &PartitionMap) -> Vec<ResultRow> {
    let names = BUILT_IN_TIERS.into_iter().chain(map.objectives.tiers.keys().map(String::as_str));
    names.flat_map(|name| rows(name, map.tier(name).unwrap_or_default())).map(|(_, row)| row).collect()
}

fn objectives(map: &PartitionMap) -> Vec<ResultRow> {
    let mut all = Vec::new();
    let mut add = |name: &str, objective, layers: &[(&str, &Facts)]| {
        for (term, mut row) in rows(name, objective) {
            let source = |(layer, values): &(&str, &Facts)| match values.get(TIER) {
                _ if values.contains_key(term.name()) => Some((*layer).to_owned()),
                tier => tier.map(|tier| format!("tier {tier}")),
            };
            row.push(layers.iter().find_map(source).into());
            all.push(row);
        }
    };
    for server in map.servers.values() {
        let inherited = map.objectives.servers.get(&server.id).cloned().unwrap_or_default();
        add(&server.name, map.server_objective(server.id), &[("server", &inherited)]);
        for database in map.databases.values().filter(|database| database.server == server.id) {
            let layers = [("database", &map.own_objective(database)), ("server", &inherited)];
            add(&map.full_name(database), map.objective(database), &layers);
        }
    }
    all
}
