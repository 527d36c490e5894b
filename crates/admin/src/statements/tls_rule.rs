//! The option `tls` of `ALTER CLUSTER` and `ALTER SERVER`.

use super::option;
use crate::language::cursor::TokenCursor;
use crate::result::StatementResult;
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::access::TLS_SETTING;
use quorate_model::{AccessCommand, Command, SqlError, TlsRule, lookup};
use std::sync::Arc;

/// Parses what follows the option's name. Without a server it is the cluster's rule.
pub fn parse(
    cursor: &mut TokenCursor<'_>,
    server: Option<String>,
    reset: bool,
) -> Result<Arc<dyn AdminStatement>, SqlError> {
    const VALUES: &str = "'optional', 'remote', 'required' or 'bound'";
    let rule = if reset { None } else { Some(option::named(cursor, TLS_SETTING, VALUES, TlsRule::named)?) };
    Ok(Arc::new(SetTlsRule { server, rule }))
}

#[derive(Debug)]
struct SetTlsRule {
    server: Option<String>,
    rule: Option<TlsRule>,
}

#[async_trait::async_trait]
impl AdminStatement for SetTlsRule {
    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let map = session.current_map().await?;
        let (tag, command) = match self.server.clone() {
            Some(server) => {
                lookup::server(&map, &server)?;
                ("ALTER SERVER", Command::Access(AccessCommand::SetServerTls { server, rule: self.rule }))
            }
            // The default of a new cluster, not the silence of an old one.
            None => {
                let rule = self.rule.unwrap_or(TlsRule::Remote).name();
                (
                    "ALTER CLUSTER",
                    Command::SetClusterSettings([(TLS_SETTING.to_owned(), rule.to_owned())].into()),
                )
            }
        };
        session.propose(command).await?;
        session.notice("the rule applies to new logins; SHOW SESSIONS tells who has no TLS".to_owned()).await;
        Ok(StatementResult::Done(tag))
    }
}
