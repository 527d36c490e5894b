//! `ALTER DATABASE … REFRESH COLLATION VERSION`: the operator states that the indexes fit the primary's libraries.

use crate::lifecycle::{LifecycleRule, rules};
use crate::result::StatementResult;
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::{Command, DatabaseName, SqlError, lookup};

#[derive(Debug)]
pub struct RefreshCollation(pub DatabaseName);

impl AdminStatement for RefreshCollation {
    fn lifecycle_rule(&self, _: LifecycleRule) -> LifecycleRule {
        rules::REFRESH_COLLATION
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let (map, name) = (session.fresh_map().await, &self.0);
        let database = lookup::database(&map, name)?;
        let primary = database
            .designated_primary()
            .and_then(|id| database.node_of(id))
            .zip(map.database_major(database.id));
        let facts =
            primary.and_then(|(node, major)| map.facts_of_database_on(node, major)).ok_or_else(|| {
                SqlError::wrong_state(format!("the collations of the primary of {name} are not known")).hint(
                    "The database needs a primary, and every node release 0.3 or later; see SHOW NODES.",
                )
            })?;
        let command = Command::SetDatabaseFacts { database: database.id, facts };
        session.propose(command).await?;
        Ok(StatementResult::Done("ALTER DATABASE"))
    }
}
