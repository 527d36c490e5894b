//! What a session may have run in another database of its server. Pure.
//!
//! That is a signal, or a statement about the database itself, whose grammar has no expressions.

use quorate_model::{DatabaseId, PartitionMap, SqlError};
use quorate_proxy::sql::server::{DatabaseStatement, StatementSyntaxError, is_query};

pub fn parse_order(text: &str) -> Result<DatabaseStatement, SqlError> {
    DatabaseStatement::parse(text).map_err(|StatementSyntaxError(token)| {
        let at = token.map_or("at end of input".to_owned(), |token| format!("at or near \"{token}\""));
        if !is_query(text) {
            return SqlError::syntax(format!("syntax error {at}"));
        }
        SqlError::not_supported("this query cannot signal the sessions of another database")
            .detail(format!("It has more than a signal and a filter on pg_stat_activity, {at}."))
            .hint("Compare its columns only with constants and times, or run the query in that database.")
    })
}

/// A database that refuses the tenant's logins during an import refuses its statements from elsewhere too.
pub fn check_not_importing(map: &PartitionMap, id: DatabaseId) -> Result<(), SqlError> {
    let Some(database) = map.databases.get(&id).filter(|_| map.is_importing(id)) else { return Ok(()) };
    Err(SqlError::wrong_state(format!("database \"{}\" is being imported", database.name))
        .hint("It opens at the cutover. Until then, only an operator can change or drop it."))
}
