//! Runs every statement in every life-cycle state through `execute`, and compares the outcome with `table.txt`.

pub mod states;

use super::fake::FakeCluster;
use crate::AdminContext;
use crate::auth::AdminCaller;
use crate::execute::Executor;
use crate::lifecycle::rules;
use crate::parser::{self, ParsedStatement};
use crate::result::StatementResult;
use crate::statement::{self, SharedStatement, StatementContext};
use crate::statements::{PGBOUNCER_STATEMENTS, STATEMENTS, StatementSpec};
use futures::FutureExt;
use parking_lot::Mutex;
use quorate_model::{ActivityState, Database, DatabaseId, PartitionMap, Phase, SqlError};
use std::sync::Arc;

const TABLE: &str = include_str!("table.txt");

struct Row {
    specs: &'static [StatementSpec],
    statement: &'static str,
    /// One cell for each column, or one for all.
    cells: Vec<&'static str>,
}

fn table() -> (Vec<&'static str>, Vec<Row>) {
    let lines = TABLE.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let mut rows = lines.map(|line| {
        let (cells, statement) = line.split_once("| ").unwrap();
        let cells = cells.split_whitespace().collect();
        match statement.strip_prefix("pgbouncer: ") {
            Some(statement) => Row { specs: PGBOUNCER_STATEMENTS, statement, cells },
            None => Row { specs: STATEMENTS, statement, cells },
        }
    });
    (rows.next().unwrap().cells, rows.collect())
}

/// Records the map with which a statement starts. The statement then runs until it would wait for the cluster.
#[derive(Debug)]
struct Observed {
    statement: SharedStatement,
    map_at_start: Mutex<Option<Arc<PartitionMap>>>,
}

impl statement::AdminStatement for Observed {
    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        *self.map_at_start.lock() = Some(session.context.map());
        self.statement.run(session).now_or_never().unwrap_or(Ok(StatementResult::Done("WAITING")))
    }
}

/// Finishes a sleep or a wake that has begun, as the coordinator does. It never begins a wake.
async fn coordinate(cluster: &FakeCluster, id: DatabaseId) {
    let mut maps = cluster.map_watch();
    loop {
        let mut map = PartitionMap::clone(&maps.borrow_and_update());
        match map.lifecycle(id).map(|state| state.activity) {
            Some(ActivityState::FallingAsleep) => cluster.change(states::sleep()),
            Some(ActivityState::Waking) => {
                let awake = Database { phase: Phase::Stable, ..map.databases[&id].clone() };
                map.databases.insert(id, awake);
                cluster.set_map(map);
            }
            _ => maps.changed().await.unwrap(),
        }
    }
}

struct Outcome {
    error: Option<SqlError>,
    /// `None` if the statement did not start.
    map_at_start: Option<Arc<PartitionMap>>,
    map_at_end: Arc<PartitionMap>,
}

async fn execute(cluster: &Arc<FakeCluster>, id: DatabaseId, mut parsed: ParsedStatement) -> Outcome {
    let observed = Arc::new(Observed { statement: parsed.statement, map_at_start: Mutex::default() });
    parsed.statement = observed.clone();
    let executor = Executor::of_daemon(cluster.clone());
    let caller = AdminCaller::trusted("admin".to_owned());
    let notices = tokio::sync::mpsc::channel(1).0;
    // The coordinator gets a turn only if `execute` really waits.
    let result = tokio::select! {
        biased;
        result = tokio::task::unconstrained(executor.execute(&caller, &parsed, notices)) => result,
        () = coordinate(cluster, id) => unreachable!(),
    };
    let map_at_start = observed.map_at_start.lock().take();
    Outcome { error: result.err(), map_at_start, map_at_end: cluster.map() }
}

fn cluster_with(map: &PartitionMap) -> Arc<FakeCluster> {
    let cluster = FakeCluster::new();
    cluster.set_map(map.clone());
    cluster
}

/// What happens, in the table's notation or else in words.
async fn cell(map: &PartitionMap, id: DatabaseId, mut parsed: ParsedStatement) -> String {
    let outcome = execute(&cluster_with(map), id, parsed.clone()).await;
    let is_awake = |map: &PartitionMap| map.lifecycle(id).unwrap().activity == ActivityState::Awake;
    let refusal = match outcome.map_at_start {
        Some(at_start) if *at_start == *map => return ".".to_owned(),
        Some(at_start) if is_awake(&at_start) && !is_awake(map) => return "wake".to_owned(),
        Some(_) => return "a start before the end of the wake".to_owned(),
        None => outcome.error.unwrap(),
    };
    if *outcome.map_at_end != *map {
        return "a refusal that changes the map".to_owned();
    }
    if refusal.hint.is_none() {
        return format!("a refusal without a hint: {refusal:?}");
    }
    if !parsed.lifecycle.needs_current_map {
        // A stale map would let the statement pass. It must then fail alike, or for a service that the fake lacks.
        parsed.lifecycle = rules::ALWAYS;
        let late = execute(&cluster_with(map), id, parsed).await.error;
        if !late.as_ref().is_some_and(|late| late.code == refusal.code || late.code == SqlError::UNAVAILABLE)
        {
            return format!("{}, but {late:?} without the rule", refusal.code);
        }
    }
    refusal.code.into_owned()
}

#[tokio::test]
async fn every_statement_does_in_every_state_what_the_table_says() {
    let (columns, rows) = table();
    let mut wrong = Vec::new();
    for (at, column) in columns.iter().enumerate() {
        let state = states::named(column);
        let (map, id) = states::map_in(state);
        assert_eq!(map.lifecycle(id), Some(state), "{column}");
        for Row { specs, statement, cells } in &rows {
            assert!([1, columns.len()].contains(&cells.len()), "{statement} needs a cell for each column");
            let expected = cells[at % cells.len()];
            let found = match parser::parse_in(specs, statement) {
                Ok(mut parsed) => cell(&map, id, parsed.remove(0)).await,
                Err(error) => error.message,
            };
            if found != expected {
                wrong.push(format!("{statement}, when {column}: expected {expected}, found {found}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_statement_has_a_row() {
    let (_, rows) = table();
    let mut missing = Vec::new();
    for specs in [STATEMENTS, PGBOUNCER_STATEMENTS] {
        for spec in specs {
            let is_its_row = |row: &Row| {
                std::ptr::eq(row.specs, specs)
                    && Vec::from_iter(row.statement.split(' ')).starts_with(spec.words)
            };
            if !rows.iter().any(is_its_row) {
                missing.push(spec.words.join(" "));
            }
        }
    }
    assert!(missing.is_empty(), "tests/lifecycle/table.txt has no row for {missing:?}");
}

fn parsed(statement: &str) -> ParsedStatement {
    parser::parse(statement).unwrap().remove(0)
}

#[tokio::test]
async fn a_repeated_key_passes_in_a_state_that_refuses_a_new_one() {
    let (map, id) = states::map_in(states::named("live"));
    let cluster = cluster_with(&map);
    for (key, expected) in [("a", None), ("a", None), ("b", Some(SqlError::WRONG_STATE))] {
        let outcome = execute(&cluster, id, parsed(&format!("DROP DATABASE shop.app KEY '{key}'"))).await;
        assert_eq!(outcome.error.as_ref().map(|error| &*error.code), expected);
    }
}

#[tokio::test]
async fn a_stale_map_neither_refuses_nor_wakes() {
    let (map, id) = states::map_in(states::named("asleep"));
    let cluster = cluster_with(&map);
    *cluster.leaderless.lock() = true;
    let emergency = execute(&cluster, id, parsed("GRANT SUPERUSER ON shop.app REASON 'outage'")).await;
    assert!(emergency.map_at_start.is_some());
    let backup = execute(&cluster, id, parsed("BACKUP DATABASE shop.app")).await;
    assert!(backup.map_at_start.is_none());
    assert_eq!(backup.error.unwrap().code, SqlError::from(quorate_partition_map::MapError::NoLeader).code);
}
