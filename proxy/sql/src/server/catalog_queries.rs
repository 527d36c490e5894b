//! Makes the queries by which tools survey a PostgreSQL answer for the logical server, not for one instance.
//!
//! A text that is sent again after a failover is rewritten twice, which must not change its meaning.

use super::cursor::{SqlCursor, span};
use super::signal::SIGNALS;
use super::terms::{NOTICE_PREFIX, RewriteHelpers, RewriteNotice};
use crate::quote::literal;
use crate::tokens::{SqlToken, SqlTokenKind};
use std::ops::Range;

/// Text for a range of the original, which may be empty.
type Edit = (Range<usize>, String);

/// `None` if the statement stays as it is.
pub fn rewrite(
    text: &[u8],
    statement: &[SqlToken<'_>],
    (helpers, mark): (&RewriteHelpers, u64),
    notices: &mut Vec<RewriteNotice>,
) -> Option<Vec<u8>> {
    let has = |words| statement.iter().any(|token| token.is(words));

    if !statement.first()?.is("select|with") || has("quorate_signal_in") {
        return None;
    }
    let of_databases = has("pg_database");
    let dumps_roles = has("is_current_user");
    let of_sessions = has(SIGNALS) && has("pg_stat_activity");
    let mut edits = Vec::from_iter((0..statement.len()).filter_map(|at| {
        let (before, from) = statement.split_at(at);
        let chosen = of_databases.then(|| to_visit(text, before, from)).flatten();
        let signal = || of_sessions.then(|| signal_elsewhere(text, statement, at, mark)).flatten();
        chosen
            .or_else(|| size(before, from))
            .or_else(|| roles(from, helpers))
            .or_else(|| dumps_roles.then(|| first_superuser(from)).flatten())
            .or_else(|| login_pid(from))
            .or_else(signal)
    }));
    let is_here = statement.windows(3).any(|three| SqlCursor(three).accept("datname = current_database"));
    if of_sessions && edits.is_empty() && has("datname") && !is_here {
        notices.push(RewriteNotice::OnlyThisDatabase);
    }
    edits.sort_by_key(|(range, _)| range.start);
    let (mut out, mut copied) = (Vec::new(), span(statement).start);
    for (range, other) in &edits {
        out.extend([text.get(copied..range.start)?, other.as_bytes()].concat());
        copied = range.end;
    }
    (!edits.is_empty()).then(|| [&out, &text[copied..span(statement).end]].concat())
}

/// For a column that begins a condition: where that begins, and the column's table with its dot.
fn condition<'t>(text: &'t [u8], before: &[SqlToken<'_>], column: &SqlToken<'_>) -> Option<(usize, &'t str)> {
    let qualifiers = before.rchunks_exact(2).take_while(|two| two[1].is(".")).count();
    let (before, table) = before.split_at(before.len() - 2 * qualifiers);
    let start = table.first().unwrap_or(column).at;
    before.last()?.is("where|and").then_some((start, str::from_utf8(&text[start..column.at]).ok()?))
}

/// Programs that visit every database skip the daemon's templates, and not those that an instance only lists.
fn to_visit(text: &[u8], before: &[SqlToken<'_>], from: &[SqlToken<'_>]) -> Option<Edit> {
    if from[0].is("datallowconn") {
        let (start, table) = condition(text, before, &from[0])?;
        let is_daemons =
            format!("{table}datistemplate AND pg_catalog.pg_get_userbyid({table}datdba) = 'quorate'");
        return Some((start..start, format!("NOT ({is_daemons}) AND ")));
    }
    let skips_invalid = SqlCursor(from).accept("datconnlimit !|< =|> - 2");
    skips_invalid.then(|| (span(&from[4..5]), "3".to_owned()))
}

fn size(before: &[SqlToken<'_>], from: &[SqlToken<'_>]) -> Option<Edit> {
    let mut call = SqlCursor(from);
    call.accept("pg_catalog .");
    let is_call = !before.last()?.is(".") && call.accept("pg_database_size (");
    is_call.then(|| (from[0].at..from[from.len() - call.0.len() - 2].at, "information_schema.".to_owned()))
}

/// Lists and dumps of roles leave the daemon's out, as they do PostgreSQL's own.
fn roles(from: &[SqlToken<'_>], helpers: &RewriteHelpers) -> Option<Edit> {
    if SqlCursor(from).accept("rolname ! ~ '^pg_'") {
        return Some((span(&from[3..4]), "'^(pg_|(quorate|quorate_rewind|quorate roles)$)'".to_owned()));
    }
    // Before 16 a grantor means nothing. Since then it must be named, and the first superuser is usually `postgres`.
    let instead = if helpers.has_grantors { "'postgres'" } else { "NULL" };
    let grantor =
        format!("CASE WHEN ug.rolname IN ('quorate', 'quorate roles') THEN {instead} ELSE ug.rolname END");
    SqlCursor(from).accept("ug . rolname as grantor").then(|| (span(&from[..3]), grantor))
}

/// `postgres` is an ordinary role here. A dump must not demote the superuser who restores it, nor set its password.
fn first_superuser(from: &[SqlToken<'_>]) -> Option<Edit> {
    if SqlCursor(from).accept(", rolpassword ,") {
        return Some((
            span(&from[1..2]),
            "CASE WHEN rolname <> 'postgres' THEN rolpassword END AS rolpassword".to_owned(),
        ));
    }
    let columns = "rolsuper|rolcreaterole|rolcreatedb|rolcanlogin|rolreplication|rolbypassrls";
    let column = SqlCursor(from).accept(&format!(", {columns} ,")).then(|| spelled(&from[1..2]))??;
    Some((span(&from[1..2]), format!("{column} OR rolname = 'postgres' AS {column}")))
}

/// Returns the first token if it is a number, a plain string or a parameter.
fn constant<'p, 'a>(from: &'p [SqlToken<'a>]) -> Option<&'p [SqlToken<'a>]> {
    let first = from.first()?;
    let is_constant =
        first.is_plain_string() || matches!(first.kind, SqlTokenKind::Number | SqlTokenKind::Parameter);
    is_constant.then(|| &from[..1])
}

fn spelled(tokens: &[SqlToken<'_>]) -> Option<String> {
    String::from_utf8(tokens.iter().flat_map(|token| token.raw).copied().collect()).ok()
}

/// A driver knows the pid that its connection got at the login, also after the session has moved.
fn login_pid(from: &[SqlToken<'_>]) -> Option<Edit> {
    let mut call = SqlCursor(from);
    let pid = call.accept(&format!("{SIGNALS} (")).then(|| constant(call.0))??;
    Some((span(pid), format!("information_schema.quorate_backend({})", spelled(pid)?)))
}

/// A query that signals the sessions of a database, which it names, becomes an order for [`super::signal`] too.
fn signal_elsewhere(text: &[u8], statement: &[SqlToken<'_>], at: usize, mark: u64) -> Option<Edit> {
    let (before, from) = statement.split_at(at);
    let name = SqlCursor(from).accept("datname =").then(|| constant(&from[2..]))??;
    let (start, table) = condition(text, before, &from[0])?;
    let part = |range: Range<usize>| str::from_utf8(&text[range]).ok();
    // There it must spare the session that runs it, and the daemon's.
    let head = format!(
        "{}{table}pid <> pg_catalog.pg_backend_pid() AND {table}usesysid <> 10 AND {table}datname = ",
        part(span(statement).start..start)?
    );
    let parts =
        [&format!("{NOTICE_PREFIX}{mark}"), &head, part(span(name).end..span(statement).end)?].map(literal);
    let order = format!("information_schema.quorate_signal_in({}, {})", spelled(name)?, parts.join(", "));
    Some((start..start, format!("(SELECT {order}) AND ")))
}
