//! `CREATE`, `ALTER` and `DROP OPERATOR`, and `SHOW OPERATORS`: the people who use the admin port.

use super::StatementSpec;
use super::passwords::Password;
use crate::context::Rotation;
use crate::language::cursor::TokenCursor;
use crate::permission::Permission;
use crate::result::{Column, ResultRow, StatementResult, text};
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::access::Operator;
use quorate_model::{AccessCommand, Command, OperatorRole, SqlError};
use std::sync::Arc;

const NAME: &str = "the name of an operator";

pub const CREATE: StatementSpec = StatementSpec {
    words: &["CREATE", "OPERATOR"],
    permission: Permission::ADMIN,
    syntax: "CREATE OPERATOR name ROLE viewer | operator | admin PASSWORD 'p'",
    help: "creates a login for the admin port of every node",
    example: "CREATE OPERATOR maria ROLE operator PASSWORD 'secret'",
    parse: |cursor| {
        let name = cursor.name(NAME)?;
        cursor.keyword("ROLE")?;
        let role = read_role(cursor)?;
        cursor.keyword("PASSWORD")?;
        Ok(Arc::new(OperatorChange::Create(name, role, Password::read(cursor)?)))
    },
};

pub const ALTER: StatementSpec = StatementSpec {
    words: &["ALTER", "OPERATOR"],
    permission: Permission::ADMIN,
    syntax: "ALTER OPERATOR name [ROLE role] [PASSWORD 'p'] [KEY 'k']",
    help: "changes an operator at once, and a new password ends their sessions. Everybody may \
        change their own password. That of the built-in admin is written to every node's file by an operation, which KEY names",
    example: "ALTER OPERATOR maria ROLE admin",
    parse: |cursor| {
        let name = cursor.name(NAME)?;
        let role = cursor.accept("ROLE").then(|| read_role(cursor)).transpose()?;
        let password = cursor.accept("PASSWORD").then(|| Password::read(cursor)).transpose()?;
        if role.is_none() && password.is_none() {
            return Err(cursor.unexpected(&["ROLE", "PASSWORD"]));
        }
        Ok(Arc::new(OperatorChange::Alter(name, role, password, cursor.key()?)))
    },
};

pub const DROP: StatementSpec = StatementSpec {
    words: &["DROP", "OPERATOR"],
    permission: Permission::ADMIN,
    syntax: "DROP OPERATOR name",
    help: "removes an operator, and ends their sessions",
    example: "DROP OPERATOR maria",
    parse: |cursor| Ok(Arc::new(OperatorChange::Drop(cursor.name(NAME)?))),
};

pub const SHOW: StatementSpec =
    show!("OPERATORS", VIEWER, COLUMNS, show_operators, "lists who may log in to this admin port");

pub(super) fn read_role(cursor: &mut TokenCursor<'_>) -> Result<OperatorRole, SqlError> {
    let role = OperatorRole::ALL.into_iter().find(|role| cursor.accept(role.name()));
    role.ok_or_else(|| cursor.unexpected(&OperatorRole::ALL.map(OperatorRole::name)))
}

#[derive(Debug)]
enum OperatorChange {
    Create(String, OperatorRole, Password),
    /// The last field is an idempotency key.
    Alter(String, Option<OperatorRole>, Option<Password>, Option<String>),
    Drop(String),
}

impl AdminStatement for OperatorChange {
    fn revokes_logins(&self) -> bool {
        true
    }

    fn permission(&self, of_spec: Permission, caller: &str) -> Permission {
        let is_own_password = matches!(self, Self::Alter(name, None, Some(_), _) if name == caller);
        if is_own_password { Permission { role: OperatorRole::Viewer, ..of_spec } } else { of_spec }
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let (Self::Create(name, ..) | Self::Alter(name, ..) | Self::Drop(name)) = self;
        let map = session.current_map().await?;
        if let Self::Create(_, _, password) | Self::Alter(_, _, Some(password), _) = self {
            password.warn_if_weak(session, name).await;
        }
        if *name == session.file_user && !map.access.operators.contains_key(name) {
            let Self::Alter(_, None, Some(password), key) = self else {
                return Err(SqlError::invalid_name(format!("\"{name}\" is the login of this node's file"))
                    .hint("Only its password can be changed."));
            };
            let rotation = Rotation::AdminPassword(password.for_file()?);
            session.context.rotate_once(rotation, key.clone(), &session.notices).await?;
            return Ok(StatementResult::Done("ALTER OPERATOR"));
        }
        let name = name.clone();
        let (tag, command) = match self {
            Self::Create(_, role, password) => {
                let operator = Operator { role: *role, verifier: password.verifier(session) };
                ("CREATE OPERATOR", AccessCommand::CreateOperator { name, operator })
            }
            Self::Alter(.., Some(_)) => {
                return Err(SqlError::invalid_value("only the built-in admin's password takes a KEY")
                    .hint("Leave KEY out; this change is safe to repeat."));
            }
            Self::Alter(_, role, password, None) => {
                let verifier = password.as_ref().map(|password| password.verifier(session));
                ("ALTER OPERATOR", AccessCommand::AlterOperator { name, role: *role, verifier })
            }
            Self::Drop(_) => ("DROP OPERATOR", AccessCommand::DropOperator(name)),
        };
        session.propose(Command::Access(command)).await?;
        match self {
            // Logins and roles are read from this node's map.
            Self::Create(..) | Self::Alter(_, Some(OperatorRole::Admin), None, _) => {
                _ = session.fresh_map().await
            }
            Self::Alter(name, ..) | Self::Drop(name) => {
                super::revocation::confirm_everywhere(session, name).await?
            }
        }
        Ok(StatementResult::Done(tag))
    }
}

const COLUMNS: &[Column] = &[
    text("operator", "The login's name."),
    text("role", "viewer, operator or admin."),
    text("source", "cluster, or file for the login in the answering node's file."),
];

async fn show_operators(session: &StatementContext) -> Result<Vec<ResultRow>, SqlError> {
    let map = session.fresh_map().await;
    let of_map = map.access.operators.iter().map(|(name, operator)| [name, operator.role.name(), "cluster"]);
    let all = [[session.file_user.as_str(), OperatorRole::Admin.name(), "file"]].into_iter().chain(of_map);
    Ok(all.map(|row| row.map(Into::into).into()).collect())
}
