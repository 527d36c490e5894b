//! The admin login's statements for which PostgreSQL wants more rights than it has, as PL/pgSQL that calls the daemon's
//! functions. Those check everything themselves.

use super::cursor::{SqlCursor, plain_text};
use crate::quote::{identifier, literal};
use crate::tokens::SqlToken;

/// The statement that stands for another, with its command tag.
pub type BlockStep = (Vec<u8>, String);

fn call(function: &str, arguments: &str) -> String {
    format!("PERFORM information_schema.quorate_{function}({arguments}); ")
}

/// A role that is given by its name, other than `user`.
fn other_role(cursor: &mut SqlCursor<'_, '_>, user: &str) -> Option<String> {
    let is_named = !cursor.0.first()?.is("current_user|current_role|session_user|default");
    cursor.value().filter(|role| is_named && role != user)
}

/// `own` is the statement's text.
pub fn step(own: &[u8], statement: &[SqlToken<'_>], user: &str) -> Option<BlockStep> {
    let mut cursor = SqlCursor(statement);
    let around =
        |before: String, after: &str| [before.as_bytes(), own, b"; ", after.as_bytes(), b"NULL"].concat();
    if cursor.accept("create|alter|drop event trigger") || cursor.accept("comment on event trigger") {
        let verb = String::from_utf8_lossy(statement[0].raw).to_uppercase();
        let tag = if verb == "COMMENT" { verb.clone() } else { format!("{verb} EVENT TRIGGER") };
        // It never runs, but PostgreSQL checks its syntax, and the proxy sees that definitions change.
        return Some((around(event_trigger(&verb, cursor)? + "IF false THEN ", "END IF; "), tag));
    }
    if cursor.accept("create|alter publication") {
        return publication(statement, cursor, user);
    }
    if cursor.accept("set session authorization") {
        let role = other_role(&mut cursor, user).filter(|_| cursor.is_at_end())?;
        let code =
            format!("SET ROLE NONE; {}SET ROLE {}", call("act_for", &literal(&role)), identifier(&role));
        return Some((code.into_bytes(), "SET".to_owned()));
    }
    if cursor.accept("alter default privileges for role|user") {
        let role = literal(&other_role(&mut cursor, user)?);
        return Some((around(call("act_for", &role), ""), "ALTER DEFAULT PRIVILEGES".to_owned()));
    }
    if cursor.accept("create schema") {
        let at = cursor.0.iter().position(|token| token.is("authorization"))?;
        let role = literal(&other_role(&mut SqlCursor(&cursor.0[at + 1..]), user)?);
        return Some((around(call("act_for", &role), ""), "CREATE SCHEMA".to_owned()));
    }
    let mut end = SqlCursor(statement.get(statement.len().checked_sub(3)?..)?);
    if !cursor.accept("alter") || cursor.accept("database") || !end.accept("owner to") {
        return None;
    }
    // Unless a superuser gives it away, the new owner must be able to create the object.
    let role = literal(&other_role(&mut end, user)?);
    let lend = |is_given| format!("information_schema.quorate_lend_privilege(SQLERRM, {role}, {is_given})");
    let again =
        format!("EXCEPTION WHEN insufficient_privilege THEN IF NOT {} THEN RAISE; END IF; ", lend(true));
    let first = [call("act_for", &role).as_bytes(), b"BEGIN ", own, b"; ", again.as_bytes()].concat();
    let code = [&first, own, format!("; PERFORM {}; END", lend(false)).as_bytes()].concat();
    Some((code, alter_tag(cursor)))
}

fn alter_tag(cursor: SqlCursor<'_, '_>) -> String {
    const LONG: [&str; 8] = [
        "foreign data wrapper",
        "foreign table",
        "large object",
        "materialized view",
        "operator class|family",
        "text search configuration",
        "text search dictionary",
        "procedural language",
    ];
    let kind = LONG.into_iter().find(|words| SqlCursor(cursor.0).accept(words));
    let words = cursor.0.iter().take(kind.map_or(1, |words| words.split(' ').count()));
    words.fold("ALTER".to_owned(), |tag, word| {
        format!("{tag} {}", String::from_utf8_lossy(word.raw).to_uppercase())
    })
}

fn event_trigger(verb: &str, mut cursor: SqlCursor<'_, '_>) -> Option<String> {
    let may_lack = cursor.accept("if exists");
    let name = literal(&cursor.name()?);
    let act =
        |action: &str, argument: &str| call("event_trigger", &format!("'{action}', {name}, {argument}"));
    Some(match verb {
        "CREATE" => {
            let event = literal(&cursor.accept("on").then(|| cursor.name())??);
            let mut tags = Vec::new();
            while cursor.accept("when tag in (") || cursor.accept(",") {
                tags.push(literal(&cursor.value()?));
                cursor.accept(")");
            }
            cursor.accept("execute function|procedure").then_some(())?;
            let mut function = vec![identifier(&cursor.name()?)];
            while cursor.accept(".") {
                function.push(identifier(&cursor.name()?));
            }
            let function = literal(&(function.join(".") + "()"));
            act("create", &format!("{event}, ARRAY[{}]::text[], {function}::regprocedure", tags.join(", ")))
        }
        "DROP" => {
            let action = if may_lack { "drop if exists" } else { "drop" };
            let mut code = act(action, "NULL");
            while cursor.accept(",") {
                code += &call("event_trigger", &format!("'{action}', {}, NULL", literal(&cursor.name()?)));
            }
            code
        }
        "COMMENT" if cursor.accept("is null") => act("comment", "NULL"),
        "COMMENT" => act("comment", &plain_string(cursor.0.get(1..)?)?),
        _ if cursor.accept("rename to") => act("rename", &literal(&cursor.name()?)),
        _ if cursor.accept("owner to") => act("keep", "NULL"),
        _ if cursor.accept("enable always|replica") => act("enable always", "NULL"),
        _ if cursor.accept("enable") => act("enable", "NULL"),
        _ => cursor.accept("disable").then(|| act("disable", "NULL"))?,
    })
}

fn publication(statement: &[SqlToken<'_>], mut cursor: SqlCursor<'_, '_>, user: &str) -> Option<BlockStep> {
    let (creates, name) = (statement[0].is("create"), cursor.name()?);
    let act = |action: &str, argument: &str| {
        call("publication", &format!("'{action}', {}, {}", literal(&name), literal(argument)))
    };
    let mut code = String::new();
    if cursor.accept("owner to") {
        let role = other_role(&mut cursor, user)?;
        code = call("act_for", &literal(&role)) + &act("owner", &role);
    } else if cursor.accept("for all tables") {
        code = act("all tables", "");
    } else {
        cursor.accept(if creates { "for tables in schema" } else { "add tables in schema" }).then_some(())?;
        while code.is_empty() || cursor.accept(",") {
            code += &act("schema", &cursor.name()?);
        }
    }
    if creates && (cursor.is_at_end() || cursor.0[0].is("with")) {
        let options = plain_string(cursor.0)?;
        code = format!("CREATE PUBLICATION {} {options}; {code}", identifier(&name));
    } else if !cursor.is_at_end() {
        return None;
    }
    Some((
        (code + "NULL").into_bytes(),
        if creates { "CREATE PUBLICATION" } else { "ALTER PUBLICATION" }.to_owned(),
    ))
}

/// Around `code`, which sets or resets a default: the right to do so for a custom setting.
pub fn with_setting(code: &[u8], statement: &[SqlToken<'_>]) -> Option<Vec<u8>> {
    let mut cursor = SqlCursor(statement);
    cursor.accept("alter database|role|user").then(|| cursor.take())??;
    if cursor.accept("in database") {
        cursor.take()?;
    }
    let mut name = cursor.accept("set|reset").then(|| cursor.name())??;
    while cursor.accept(".") {
        name = format!("{name}.{}", cursor.name()?);
    }
    let lend = |is_given| call("lend_setting", &format!("{}, {is_given}", literal(&name)));
    name.contains('.').then(|| [lend(true).as_bytes(), code, b"; ", lend(false).as_bytes(), b"NULL"].concat())
}

/// A statement about roles, in the part that PostgreSQL takes from the admin login, and the rest.
pub struct RoleStatement<'a> {
    pub kept: Vec<SqlToken<'a>>,
    /// Runs afterwards. Each of its statements has its semicolon.
    pub rest: String,
}

/// `None` if all is kept. `has_grantors`: PostgreSQL 16 or later.
pub fn split_role_statement<'a>(
    statement: &[SqlToken<'a>],
    user: &str,
    has_grantors: bool,
) -> Option<RoleStatement<'a>> {
    let mut cursor = SqlCursor(statement);
    if cursor.accept("grant") {
        // A dump names the grantors of its source.
        let at = statement.windows(2).position(|two| SqlCursor(two).accept("granted by"))?;
        return has_grantors.then(|| RoleStatement { kept: statement[..at].to_vec(), rest: String::new() });
    }
    cursor.accept("create|alter role|user|group").then_some(())?;
    let role = if cursor.accept("current_user|current_role|session_user") {
        user.to_owned()
    } else {
        cursor.name()?
    };
    if cursor.0.first()?.is("set|reset|rename|add|drop") || SqlCursor(cursor.0).accept("in database") {
        return None;
    }
    // A word after ROLE or ADMIN names a member, unless ROLE or ADMIN is the role's own name.
    let is_option = |at: usize, words: &str| {
        statement[at].is(words) && (at == 3 || !statement[at - 1].is("role|group|admin|user|,"))
    };
    let has = |words: &str| (3..statement.len()).any(|at| is_option(at, words));
    let warn = |message: String| format!("RAISE WARNING USING MESSAGE = {}; ", literal(&message));
    // Only pg_dumpall spells every attribute out, and its script must go on.
    let is_of_dump =
        has("superuser|nosuperuser") && has("replication|noreplication") && has("inherit|noinherit");
    if is_of_dump && role == user {
        let rest = warn(format!("the admin login \"{role}\" keeps its attributes and its password"));
        return Some(RoleStatement { kept: Vec::new(), rest });
    }
    let withheld = ["superuser"].into_iter().chain((!has_grantors).then_some("createrole"));
    let withheld = Vec::from_iter(withheld.filter(|word| is_of_dump && has(word)));
    let mut rest = String::new();
    if !withheld.is_empty() {
        rest += &warn(format!("role \"{role}\" does not get {}", withheld.join(", ").to_uppercase()));
    }
    let given = ["createdb", "bypassrls", "replication"].map(|word| match () {
        () if has(word) => "true",
        () if has(&format!("no{word}")) => "false",
        () => "NULL",
    });
    if given != ["NULL"; 3] {
        rest += &call("attributes", &format!("{}, {}", literal(&role), given.join(", ")));
    }
    let taken = "createdb|nocreatedb|bypassrls|nobypassrls|nosuperuser|replication|noreplication";
    let is_kept =
        |at: &usize| *at < 3 || !is_option(*at, taken) && !withheld.iter().any(|word| is_option(*at, word));
    let kept = Vec::from_iter((0..statement.len()).filter(is_kept).map(|at| statement[at]));
    (kept.len() < statement.len()).then_some(RoleStatement { kept, rest })
}

fn plain_string(tokens: &[SqlToken<'_>]) -> Option<String> {
    String::from_utf8(plain_text(tokens)).ok()
}
