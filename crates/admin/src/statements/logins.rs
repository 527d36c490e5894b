//! `GRANT LOGIN` and `REVOKE LOGIN`: an operator acts as a server's admin login, as `quorate import` and `export` do.

use super::{StatementSpec, sessions};
use crate::permission::Permission;
use crate::result::{Column, StatementResult, text};
use crate::statement::{AdminStatement, StatementContext};
use crate::timestamp::iso8601;
use quorate_model::{SqlError, lookup};
use quorate_proxy::LOGIN_LIFE;
use std::sync::Arc;

pub const GRANT: StatementSpec = StatementSpec {
    words: &["GRANT", "LOGIN"],
    permission: Permission::ADMIN,
    syntax: "GRANT LOGIN ON SERVER s REASON 'why'",
    help: "returns a user name and a password by which this node admits the server's admin login, from any address, for \
           7 days or until the node restarts",
    example: "GRANT LOGIN ON SERVER shop REASON 'ticket 4712: an export'",
    parse: |cursor| {
        cursor.keyword("ON")?;
        cursor.keyword("SERVER")?;
        let server = cursor.name("the name of a server")?;
        cursor.keyword("REASON")?;
        // It is recorded with the statement.
        if cursor.text("the reason, in quotes")?.trim().is_empty() {
            return Err(SqlError::invalid_value("the reason must not be empty"));
        }
        Ok(Arc::new(GrantLogin(server)))
    },
};

pub const REVOKE: StatementSpec = StatementSpec {
    words: &["REVOKE", "LOGIN"],
    permission: Permission::ADMIN,
    syntax: "REVOKE LOGIN 'user'",
    help: "ends a grant of this node before its time. Open sessions stay",
    example: "REVOKE LOGIN 'granted-4be1a09c77d2e013'",
    parse: |cursor| Ok(Arc::new(RevokeLogin(cursor.text("the user name, in quotes")?))),
};

const COLUMNS: &[Column] = &[
    text("address", "This node's client port."),
    text("user", "The name to log in with."),
    text("password", "It cannot be shown again."),
    text("role", "The admin login, as which the sessions run."),
    text("valid_until", "The latest time for a login, in UTC."),
];

#[derive(Debug)]
struct GrantLogin(String);

impl AdminStatement for GrantLogin {
    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let map = session.current_map().await?;
        let server = &map.servers[&lookup::server(&map, &self.0)?];
        let full = || {
            SqlError::limit_reached("this node has granted too many logins")
                .hint("Revoke some, or ask another node.")
        };
        let (user, password) = sessions::control(session)?.grant_login(server.id).ok_or_else(full)?;
        let address = map.nodes.get(&session.context.node()).map(|node| node.client.to_string());
        let until = iso8601(session.context.now_ms() + LOGIN_LIFE.as_millis() as u64);
        let row =
            vec![address.into(), user.into(), password.into(), server.admin.as_str().into(), until.into()];
        Ok(StatementResult::Rows { tag: "GRANT", columns: COLUMNS, rows: vec![row] })
    }
}

#[derive(Debug)]
struct RevokeLogin(String);

impl AdminStatement for RevokeLogin {
    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        if !sessions::control(session)?.revoke_login(&self.0) {
            let error = SqlError::unknown_object(format!("this node has granted no login \"{}\"", self.0));
            return Err(error.hint("Give the statement at the node that has granted it."));
        }
        Ok(StatementResult::Done("REVOKE"))
    }
}
