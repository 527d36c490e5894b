//! `CREATE SERVER`: creates a tenant. Only a verifier of its password is stored.

use super::StatementSpec;
use super::passwords::Password;
use crate::language::setting;
use crate::permission::Permission;
use crate::result::StatementResult;
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::settings::UNIT;
use quorate_model::{Command, ObjectiveOwner, SqlError};
use std::sync::Arc;

pub const SPEC: StatementSpec = StatementSpec {
    words: &["CREATE", "SERVER"],
    permission: Permission::ADMIN,
    syntax: "CREATE SERVER s ADMIN u PASSWORD 'p' [UNIT 'name']",
    help: "creates a logical server (tenant) and its administrator's login, with UNIT as an instance of that deployment unit",
    example: "CREATE SERVER shop ADMIN alice PASSWORD 'secret'",
    parse: |cursor| {
        let name = cursor.name("the name of the new server")?;
        cursor.keyword("ADMIN")?;
        let admin = cursor.name("the name of the server's login")?;
        cursor.keyword("PASSWORD")?;
        let password = Password::read(cursor)?;
        let unit =
            cursor.accept("UNIT").then(|| cursor.public_text("the unit's name, in quotes")).transpose()?;
        let unit =
            unit.map(|unit| setting::stored(&UNIT, &unit).map_err(SqlError::invalid_value)).transpose()?;
        Ok(Arc::new(CreateServer { name, admin, password, unit }))
    },
};

#[derive(Debug)]
struct CreateServer {
    name: String,
    admin: String,
    password: Password,
    unit: Option<String>,
}

impl AdminStatement for CreateServer {
    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let verifier = self.password.verifier(session).0;
        let mut command =
            Command::CreateServer { name: self.name.clone(), admin: self.admin.clone(), verifier };
        if let Some(unit) = &self.unit {
            session.fresh_map().await.require(UNIT.feature, "UNIT")?;
            let (owner, changes) =
                (ObjectiveOwner::Server(self.name.clone()), [(UNIT.name.to_owned(), unit.clone())].into());
            command = Command::Atomic(vec![command, Command::SetObjective { owner, changes }]);
        }
        session.propose(command).await?;
        Ok(StatementResult::Done("CREATE SERVER"))
    }
}
