//! `SWITCHOVER DATABASE`: makes a secondary the primary, without losing a commit or a session.

use super::StatementSpec;
use crate::permission::Permission;
use crate::result::{Column, StatementResult};
use crate::statement::{AdminStatement, OPERATION_COLUMNS, StatementContext};
use quorate_fleet::Objection;
use quorate_model::{Command, DatabaseName, SqlError, Term, lookup};
use std::sync::Arc;

pub const SPEC: StatementSpec = StatementSpec {
    words: &["SWITCHOVER", "DATABASE"],
    permission: Permission::OPERATOR,
    syntax: "SWITCHOVER DATABASE s.d [TO node] [KEY 'k']",
    help: "makes another replica the primary; clients stay connected",
    example: "SWITCHOVER DATABASE shop.app TO n2",
    parse: |cursor| {
        let name = cursor.database()?;
        let key = cursor.key()?;
        let to = if key.is_none() && cursor.peek().is_some() {
            cursor.keyword("TO")?;
            Some(cursor.name("the name of a node")?)
        } else {
            None
        };
        let key = if key.is_none() { cursor.key()? } else { key };
        Ok(Arc::new(Switchover { name, to, key }))
    },
};

#[derive(Debug)]
struct Switchover {
    name: DatabaseName,
    to: Option<String>,
    key: Option<String>,
}

#[async_trait::async_trait]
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
            // Without a target, any voter may become the primary.
            for node in record.current.voters.iter().filter_map(|voter| record.node_of(*voter)) {
                if to.is_none_or(|to| to == node) {
                    session.warn_of(map.collation_mismatch(record, node)).await;
                }
            }
        }
        let command = Command::BeginSwitchover { database, to, now_ms: session.context.now_ms() };
        let applied = session.propose_once(self.key.as_ref(), command).await?;
        session.operation_started("SWITCHOVER", applied).await
    }
}
