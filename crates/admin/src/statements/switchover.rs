//! `SWITCHOVER DATABASE`: makes a secondary the primary, without losing a commit or a session.

use super::StatementSpec;
use crate::language::cursor::TokenCursor;
use crate::permission::Permission;
use crate::result::{Column, StatementResult};
use crate::statement::{AdminStatement, OPERATION_COLUMNS, StatementContext};
use crate::unlogged;
use crate::verdicts::require_sound;
use quorate_fleet::Objection;
use quorate_model::{
    Command, Database, DatabaseName, Extensible, PartitionMap, SettingOwner, SqlError, SwitchoverOptions,
    Term, Unit, Wraparound, lookup,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

pub const SPEC: StatementSpec = StatementSpec {
    words: &["SWITCHOVER", "DATABASE"],
    permission: Permission::OPERATOR,
    syntax: "SWITCHOVER DATABASE s.d [TO node] [WAIT 'time'] [NO ABORT] [KEY 'k']",
    help: "makes another replica the primary while clients stay connected; WAIT: for how long it waits for a moment \
        without long transactions; NO ABORT: it then gives up instead of aborting them",
    example: "SWITCHOVER DATABASE shop.app TO n2",
    parse: |cursor| {
        let name = cursor.database()?;
        let key = cursor.key()?;
        let to = if cursor.accept("TO") { Some(cursor.name("the name of a node")?) } else { None };
        let wait_ms = if cursor.accept("WAIT") { read_wait(cursor)? } else { 0 };
        let never_aborts = cursor.accept("NO");
        if never_aborts {
            cursor.keyword("ABORT")?;
        }
        let key = if key.is_none() { cursor.key()? } else { key };
        if key.is_none() && to.is_none() && cursor.peek().is_some() {
            return Err(cursor.unexpected(&["TO", "WAIT", "NO ABORT", "KEY"]));
        }
        Ok(Arc::new(Switchover {
            name,
            to,
            options: SwitchoverOptions { wait_ms, never_aborts, is_harmless: false },
            key,
        }))
    },
};

const LONGEST_WAIT_MS: u64 = 24 * 3_600_000;
/// How long the statement waits for an election or a change of voters to end.
const PASSING_PHASE: Duration = Duration::from_secs(30);

fn read_wait(cursor: &mut TokenCursor<'_>) -> Result<u64, SqlError> {
    let at = cursor.at();
    let text = cursor.public_text("a time in quotes, such as '10min'")?;
    let invalid = || {
        SqlError::invalid_value("WAIT takes a time of up to a day, with its unit")
            .at(at)
            .hint("For example '30s' or '10min'.")
    };
    Unit::Milliseconds.parse(&text).filter(|ms| *ms <= LONGEST_WAIT_MS).ok_or_else(invalid)
}

#[derive(Debug)]
struct Switchover {
    name: DatabaseName,
    to: Option<String>,
    options: SwitchoverOptions,
    key: Option<String>,
}

impl AdminStatement for Switchover {
    fn columns(&self) -> &'static [Column] {
        OPERATION_COLUMNS
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let map = session.fresh_map().await;
        let database = lookup::target(&map, &self.name, self.key.as_deref())?;
        let to = match &self.to {
            Some(name) => Some(lookup::node(&map, name)?.id),
            None => None,
        };
        if let (Some(node), Some(name)) = (to, &self.to)
            && !session.context.usable_nodes().contains(&node)
            && !lookup::is_repeated(&map, self.key.as_ref())
        {
            return Err(SqlError::wrong_state(format!("node \"{name}\" is not alive"))
                .hint("SHOW NODES shows which nodes are."));
        }
        if let Some(node) = to.filter(|_| !lookup::is_repeated(&map, self.key.as_ref())) {
            let verdicts = crate::fleet::cluster_verdicts(session.context.as_ref()).await;
            require_sound(&map, &verdicts, node)?;
        }
        // Without drains and promises the nodes need not be asked.
        let may_object = |node| {
            map.drain_goal(node).is_some()
                || map.databases.get(&database).is_some_and(|d| map.objective(d).get(Term::Cpu).is_some())
        };
        if let Some(node) =
            to.filter(|node| may_object(*node) && !lookup::is_repeated(&map, self.key.as_ref()))
        {
            match session.layout(&map).await.primary_objection(database, node) {
                Some((Objection::Drained, why)) => {
                    return Err(SqlError::wrong_state(why).hint("UNDRAIN NODE opens it again."));
                }
                Some((Objection::Promise, why)) => {
                    session.warn(format!("{why}; a primary moves on when it can")).await
                }
                _ => {}
            }
        }
        if let Some(record) = map.databases.get(&database) {
            let is_lost =
                record.primary_node().is_some_and(|node| !session.context.usable_nodes().contains(&node));
            if is_lost
                && map.is_failover_suspended(SettingOwner::Database(record))
                && !lookup::is_repeated(&map, self.key.as_ref())
            {
                let message =
                    format!("the primary of {} does not answer, and failover is suspended", self.name);
                return Err(SqlError::wrong_state(message)
                    .hint("Reset the setting failover to let a secondary take over."));
            }
            // The coordinator checks this too, by reports that may be a second old.
            let near = session
                .context
                .reports()
                .await
                .into_iter()
                .find(|report| report.replica == record.current.primary);
            if near
                .and_then(|report| report.details.wraparound)
                .is_some_and(|near| near.ids_left <= Wraparound::ELECTION_LIMIT)
            {
                return Err(
                    SqlError::wrong_state(Wraparound::NO_ELECTION).hint("SHOW STATUS names the next step.")
                );
            }
            // Without a target, any voter may become the primary.
            for node in record.current.voters.iter().filter_map(|voter| record.node_of(*voter)) {
                if to.is_none_or(|to| to == node) {
                    session.warn_of(map.collation_mismatch(record, node)).await;
                }
            }
        }
        let (options, now_ms) = (Extensible(self.options), session.context.now_ms());
        let command = if options == Extensible::default() {
            Command::BeginSwitchover { database, to, now_ms }
        } else {
            Command::BeginPatientSwitchover { database, to, options, now_ms }
        };
        if !lookup::is_repeated(&map, self.key.as_ref()) {
            unlogged::warn(session, &map, vec![database]).await;
        }
        let (mut maps, deadline) = (session.context.map_watch(), Instant::now() + PASSING_PHASE);
        let passes = |map: &PartitionMap| map.databases.get(&database).is_some_and(is_passing);
        loop {
            let before = session.context.map();
            let refusal = match session.propose_once(self.key.as_ref(), command.clone()).await {
                Ok(applied) => return session.operation_started("SWITCHOVER", applied).await,
                Err(refusal) => refusal,
            };
            let is_current = session.catch_up().await;
            let after = session.context.map();
            // The phase that caused the refusal may have ended already. The database's record has then changed.
            let has_changed = before.databases.get(&database) != after.databases.get(&database);
            let was_passing = is_current && passes(&after)
                || refusal.code == SqlError::WRONG_STATE && (has_changed || passes(&before));
            if !was_passing
                || Instant::now() >= deadline
                || timeout_at(deadline, maps.wait_for(|map| !passes(map))).await.is_err()
            {
                return Err(refusal);
            }
        }
    }
}

fn is_passing(database: &Database) -> bool {
    database.operation.is_none() && database.is_reconfiguring()
}
