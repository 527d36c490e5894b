//! `CREATE SERVER`: creates a tenant. Only a verifier of its password is stored.

use super::StatementSpec;
use super::passwords::Password;
use crate::permission::Permission;
use crate::result::StatementResult;
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::{Command, SqlError};
use std::sync::Arc;

pub const SPEC: StatementSpec = StatementSpec {
    words: &["CREATE", "SERVER"],
    permission: Permission::ADMIN,
    syntax: "CREATE SERVER s ADMIN u PASSWORD 'p'",
    help: "creates a logical server (tenant) and its administrator's login",
    example: "CREATE SERVER shop ADMIN alice PASSWORD 'secret'",
    parse: |cursor| {
        let name = cursor.name("the name of the new server")?;
        cursor.keyword("ADMIN")?;
        let admin = cursor.name("the name of the server's login")?;
        cursor.keyword("PASSWORD")?;
        Ok(Arc::new(CreateServer { name, admin, password: Password::read(cursor)? }))
    },
};

#[derive(Debug)]
struct CreateServer {
    name: String,
    admin: String,
    password: Password,
}

#[async_trait::async_trait]
impl AdminStatement for CreateServer {
    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let verifier = self.password.verifier(session).0;
        let command = Command::CreateServer { name: self.name.clone(), admin: self.admin.clone(), verifier };
        session.propose(command).await?;
        Ok(StatementResult::Done("CREATE SERVER"))
    }
}
