//! `SET (…)` and `RESET (…)` of the statements that change an objective, and what they have to say about it.

use crate::language::cursor::TokenCursor;
use crate::result::StatementResult;
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::capacity::RESERVED_CONNECTIONS;
use quorate_model::objective::{TIER, UNLIMITED};
use quorate_model::{
    ClusterSetting, Command, Database, DatabaseName, Facts, ObjectiveOwner, PartitionMap, PoolMode, SqlError,
    Term, lookup,
};
use std::collections::BTreeSet;

/// Databases that one statement writes notices about.
const MAX_NOTICES: usize = 5;

/// Whether the next word names a part of an objective.
pub fn is_next(cursor: &TokenCursor<'_>) -> bool {
    cursor.is_symbol('(') || cursor.peek_word().is_some_and(|word| names(true).contains(&word))
}

pub fn names(with_tier: bool) -> Vec<&'static str> {
    with_tier.then_some(TIER).into_iter().chain(Term::ALL.map(Term::name)).collect()
}

/// `(name = value, …)`, or one pair without the parentheses.
pub fn values(cursor: &mut TokenCursor<'_>, with_tier: bool) -> Result<Facts, SqlError> {
    list(cursor, with_tier, |cursor, term| {
        cursor.symbol('=')?;
        let at = cursor.at();
        let Some(term) = term else {
            let name = cursor.text("the name of a tier").or_else(|_| cursor.name("the name of a tier"))?;
            let empty = || {
                SqlError::invalid_value("the tier's name is empty")
                    .at(at)
                    .hint("RESET (tier) removes a tier.")
            };
            return Some(name.trim().to_lowercase()).filter(|name| !name.is_empty()).ok_or_else(empty);
        };
        let examples = term.unit().examples();
        let value = term.parse(&cursor.quantity(examples)?);
        let value =
            value.map_err(|why| SqlError::invalid_value(why).at(at).hint(format!("Expected {examples}.")))?;
        Ok(value.map_or(UNLIMITED.to_owned(), |value| value.to_string()))
    })
}

/// What follows RESET: `ALL`, `(name, …)` or one name.
pub fn resets(cursor: &mut TokenCursor<'_>, with_tier: bool) -> Result<Facts, SqlError> {
    if cursor.accept("ALL") {
        return Ok(names(with_tier).into_iter().map(|name| (name.to_owned(), String::new())).collect());
    }
    list(cursor, with_tier, |_, _| Ok(String::new()))
}

/// `value` reads what follows a name; `None` is the tier.
fn list(
    cursor: &mut TokenCursor<'_>,
    with_tier: bool,
    value: impl Fn(&mut TokenCursor<'_>, Option<Term>) -> Result<String, SqlError>,
) -> Result<Facts, SqlError> {
    let (names, mut values) = (names(with_tier), Facts::new());
    let is_list = cursor.symbol('(').is_ok();
    loop {
        let at = cursor.at();
        let name = names.iter().find(|name| cursor.accept(name)).ok_or_else(|| cursor.unexpected(&names))?;
        let term = Term::ALL.into_iter().find(|term| term.name() == *name);
        if values.insert((*name).to_owned(), value(cursor, term)?).is_some() {
            return Err(SqlError::syntax(format!("{name} is given twice")).at(at));
        }
        if cursor.symbol(',').is_err() {
            break;
        }
    }
    if is_list {
        cursor.symbol(')')?;
    }
    Ok(values)
}

#[derive(Debug)]
pub struct SetObjective {
    pub owner: ObjectiveOwner,
    pub changes: Facts,
}

#[async_trait::async_trait]
impl AdminStatement for SetObjective {
    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let before = session.fresh_map().await;
        let (tag, name) = match &self.owner {
            ObjectiveOwner::Tier(name) => ("ALTER TIER", name.clone()),
            ObjectiveOwner::Server(name) => {
                lookup::server(&before, name).map(|_| ("ALTER SERVER", name.clone()))?
            }
            ObjectiveOwner::Database { server, name } => {
                let name = DatabaseName { server: server.clone(), database: name.clone() };
                lookup::database(&before, &name).map(|_| ("ALTER DATABASE", name.to_string()))?
            }
        };
        let command = Command::SetObjective { owner: self.owner.clone(), changes: self.changes.clone() };
        session.propose(command).await?;
        let after = session.fresh_map().await;
        let is_changed = |now: &&Database| {
            before.databases.get(&now.id).is_some_and(|old| before.objective(old) != after.objective(now))
        };
        let changed: Vec<&Database> = after.databases.values().filter(is_changed).collect();
        let notice = match changed.len() {
            0 => "no existing database's objective has changed; a new one is checked when it is created"
                .to_owned(),
            1 => "1 database has the new objective within a second, for open sessions too".to_owned(),
            count => {
                format!("{count} databases have the new objective within a second, for open sessions too")
            }
        };
        session.notice(notice).await;
        if [TIER, Term::Sessions.name(), Term::Cpu.name(), Term::CpuMax.name()]
            .iter()
            .any(|name| self.changes.contains_key(*name))
        {
            warn_of_gaps(session, &after, &changed).await;
        }
        Ok(StatementResult::Done(tag))
    }
}

/// Says what these databases' objectives cannot do.
pub async fn warn_of_gaps(session: &StatementContext, map: &PartitionMap, databases: &[&Database]) {
    let connections = map
        .capacity_goal()
        .map(|goal| u64::from(goal.values[ClusterSetting::Connections] - RESERVED_CONNECTIONS));
    for database in
        databases.iter().filter(|database| database.options.pool_mode == PoolMode::Session).take(MAX_NOTICES)
    {
        if let Some((sessions, most)) = map
            .objective(database)
            .get(Term::Sessions)
            .zip(connections)
            .filter(|(sessions, most)| sessions > most)
        {
            let name = map.full_name(database);
            session
                .notice(format!(
                    "{name} may have {sessions} sessions, but more than {most} need pool_mode = 'transaction'"
                ))
                .await;
        }
    }
    let needs_shares = |database: &&&Database| {
        [Term::Cpu, Term::CpuMax].iter().any(|term| map.objective(database).get(*term).is_some())
    };
    let nodes: BTreeSet<_> = databases
        .iter()
        .filter(needs_shares)
        .flat_map(|d| d.replicas.values().map(|replica| replica.node))
        .collect();
    if nodes.is_empty() {
        return;
    }
    let reports = session.context.throttles(false).await;
    let lacking =
        reports.iter().filter(|(node, report)| nodes.contains(node) && !report.shares.starts_with("cgroup"));
    for (node, report) in lacking.take(MAX_NOTICES) {
        session
            .warn(format!(
                "cpu and cpu_max have no effect on {} (shares: {})",
                map.name_of(*node),
                report.shares
            ))
            .await;
    }
}
