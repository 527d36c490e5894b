//! Reads the statements about databases.

use super::cursor::{SqlCursor, span};
use super::signal;
use crate::quote::identifier;
use crate::tokens::{SqlToken, tokenize};
use std::collections::BTreeMap;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DatabaseStatement {
    /// Options that say `DEFAULT` are left out. `CONNECTION LIMIT` is `connection_limit`.
    Create {
        name: String,
        options: BTreeMap<String, String>,
    },
    Drop {
        name: String,
        if_exists: bool,
        force: bool,
    },
    Rename {
        name: String,
        to: String,
    },
    /// `None` is the session's user.
    Owner {
        name: String,
        to: Option<String>,
    },
    /// `ALTER DATABASE` with `ALLOW_CONNECTIONS`, and the statement with its other options.
    AllowConnections {
        name: String,
        allows: bool,
        rest: String,
    },
    /// A query that signals the sessions of that database. Of the tenant's text it has only constants.
    Signal {
        name: String,
        query: String,
    },
    /// For each database, a statement that only its own instance can run.
    Within(Vec<(String, String)>),
}

/// A syntax error, with the token that it is at.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatementSyntaxError(pub Option<String>);

impl DatabaseStatement {
    /// Of one statement.
    pub fn parse(text: &str) -> Result<DatabaseStatement, StatementSyntaxError> {
        let all = Vec::from_iter(tokenize(text.as_bytes()));
        let mut cursor = SqlCursor(&all);
        let order = read(text.as_bytes(), &mut cursor).filter(|_| cursor.is_at_end());
        order.ok_or_else(|| {
            StatementSyntaxError(cursor.take().map(|token| String::from_utf8_lossy(token.raw).into_owned()))
        })
    }
}

/// The command tag of a statement about databases.
pub fn tag_of(statement: &[SqlToken<'_>]) -> Option<&'static str> {
    let begins = |words| SqlCursor(statement).accept(words);
    let names_databases = || statement.windows(2).any(|two| SqlCursor(two).accept("on database"));
    // A table may be called `database`.
    let is_table = || statement.windows(3).any(|three| SqlCursor(three).accept("on database to|from|,|."));
    let is_in_database = || statement.get(3..).is_some_and(|rest| SqlCursor(rest).accept("in database"));
    match () {
        () if begins("create database") => Some("CREATE DATABASE"),
        () if begins("drop database") => Some("DROP DATABASE"),
        () if begins("alter database") => Some("ALTER DATABASE"),
        () if begins("comment on database") => Some("COMMENT"),
        () if begins("alter role|user") && is_in_database() => Some("ALTER ROLE"),
        () if begins("grant") && names_databases() && !is_table() => Some("GRANT"),
        () if begins("revoke") && names_databases() && !is_table() => Some("REVOKE"),
        () => None,
    }
}

pub fn read(text: &[u8], cursor: &mut SqlCursor<'_, '_>) -> Option<DatabaseStatement> {
    let whole = *cursor;
    if whole.0.first()?.is("select|with") {
        return signal::read(cursor).map(|(name, query)| DatabaseStatement::Signal { name, query });
    }
    // A session can write the notice of an order itself, with any text.
    if tag_of(whole.0).is_none() || whole.0.iter().rev().skip(1).any(|token| token.is(";")) {
        return None;
    }
    if cursor.accept("create database") {
        return read_create(cursor);
    }
    if cursor.accept("drop database") {
        let (if_exists, name) = (cursor.accept("if exists"), cursor.name()?);
        let force = cursor.accept("with ( force )") || cursor.accept("( force )");
        return Some(DatabaseStatement::Drop { name, if_exists, force });
    }
    if cursor.accept("alter database") {
        let name = cursor.name()?;
        if cursor.accept("rename to") {
            return Some(DatabaseStatement::Rename { name, to: cursor.name()? });
        }
        if cursor.accept("owner to") {
            let is_me = cursor.accept("current_user|current_role|session_user");
            return Some(DatabaseStatement::Owner {
                name,
                to: if is_me { None } else { Some(cursor.name()?) },
            });
        }
        let is_setting = cursor.0.first().is_some_and(|first| first.is("set|reset"));
        if let Some(at) =
            cursor.0.iter().position(|token| token.is("allow_connections")).filter(|_| !is_setting)
        {
            let before = span(&whole.0[..whole.0.len() - cursor.0.len() + at]);
            cursor.0 = &cursor.0[at + 1..];
            cursor.accept("=");
            let allows = is_true(&cursor.value()?);
            let rest = [&text[before], b" ", &text[span(std::mem::take(&mut cursor.0))]].concat();
            return Some(DatabaseStatement::AllowConnections {
                name,
                allows,
                rest: String::from_utf8_lossy(&rest).into_owned(),
            });
        }
        *cursor = whole;
    }
    while !cursor.accept("alter|on|in database") {
        cursor.take()?;
    }
    let before = span(&whole.0[..whole.0.len() - cursor.0.len()]);
    let mut names = vec![cursor.name()?];
    while cursor.accept(",") {
        names.push(cursor.name()?);
    }
    let [before, after] =
        [before, span(std::mem::take(&mut cursor.0))].map(|at| String::from_utf8_lossy(&text[at]));
    let statement = |name: String| {
        let quoted = identifier(&name);
        (name, format!("{before} {quoted} {after}"))
    };
    Some(DatabaseStatement::Within(names.into_iter().map(statement).collect()))
}

fn read_create(cursor: &mut SqlCursor<'_, '_>) -> Option<DatabaseStatement> {
    let (name, mut options) = (cursor.name()?, BTreeMap::new());
    cursor.accept("with");
    while !cursor.is_at_end() {
        let at_option = *cursor;
        let option =
            if cursor.accept("connection limit") { "connection_limit".to_owned() } else { cursor.name()? };
        cursor.accept("=");
        if !cursor.accept("default") && options.insert(option, cursor.value()?).is_some() {
            *cursor = at_option;
            return None;
        }
    }
    Some(DatabaseStatement::Create { name, options })
}

/// Whether the text is exactly `GRANT role TO role`.
pub fn is_role_grant(text: &str) -> bool {
    let all = Vec::from_iter(tokenize(text.as_bytes()));
    matches!(&all[..], [verb, _, to, _] if verb.is("grant") && to.is("to"))
}

/// Of an option's value.
pub fn is_true(value: &str) -> bool {
    ["true", "on", "1"].iter().any(|word| value.eq_ignore_ascii_case(word))
}
