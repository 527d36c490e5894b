//! Decides which commands of a logical replication connection reach PostgreSQL. The attribute `REPLICATION` would also
//! allow base backups, the replicas' slots, and loading any library.
//!
//! What is not understood is refused, so PostgreSQL's scanner cannot see another command in a text that passes.

use quorate_model::SqlError;
use quorate_model::map::MAX_NAME;
use quorate_model::slots::{PLUGINS, is_reserved};
use quorate_sql::tokens::tokenize;

/// None of them begins a statement that must run outside a transaction, such as `CREATE DATABASE`.
const SQL_WORDS: [&str; 15] = [
    "select", "with", "table", "values", "copy", "show", "set", "reset", "begin", "start", "commit", "end",
    "rollback", "abort", "do",
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicationCommand {
    /// SQL, or a question about the server.
    Other,
    /// The admin login's may have to be rewritten.
    Publication,
    Create {
        slot: String,
        is_temporary: bool,
    },
    Start {
        slot: String,
    },
    /// Drops or alters a slot.
    Change,
}

fn slot_name(word: Option<&str>) -> Result<String, SqlError> {
    let name = identifier(word.unwrap_or_default());
    let is_valid = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    if !(1..=MAX_NAME).contains(&name.len()) || !name.bytes().all(is_valid) {
        return Err(SqlError::invalid_name("the name of the replication slot is not valid")
            .hint("Use up to 63 lower-case letters, digits and underscores."));
    }
    if is_reserved(&name) {
        return Err(SqlError::reserved_name(format!("replication slot name \"{name}\" is reserved"))
            .hint("Choose one that does not begin with \"quorate\", and is not \"r\" with a number."));
    }
    Ok(name)
}

/// Returns an empty name unless the word is exactly one. Replication commands have no Unicode escapes.
fn identifier(word: &str) -> String {
    let token =
        tokenize(word.as_bytes()).next().filter(|token| token.raw.len() == word.len() && token.is_closed);
    token
        .filter(|token| token.is_name() && !word.contains('&'))
        .and_then(|token| token.text())
        .unwrap_or_default()
}

fn asks_two_phase(text: &str) -> bool {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_' && letter != ',');
    let mut words = words.flat_map(|word| word.split_inclusive(',')).filter(|word| !word.is_empty());
    let is_off = |word: &str| {
        ["false", "off", "0"].iter().any(|off| word.trim_end_matches(',').eq_ignore_ascii_case(off))
    };
    while let Some(word) = words.next() {
        if word.eq_ignore_ascii_case("two_phase,")
            || word.eq_ignore_ascii_case("two_phase") && !words.next().is_some_and(is_off)
        {
            return true;
        }
    }
    false
}

pub fn physical_refusal() -> SqlError {
    SqlError::not_supported("physical replication is not available to clients")
        .detail("Copies of a database are made and fed by the cluster itself.")
        .hint("For logical replication, connect with replication=database and use a LOGICAL slot.")
}

pub fn classify(query: &[u8]) -> Result<ReplicationCommand, SqlError> {
    let text = String::from_utf8_lossy(query);
    let mut words = text
        .split(|letter: char| letter.is_ascii_whitespace() || "(;".contains(letter))
        .filter(|word| !word.is_empty());
    let Some(first) = words.next() else { return Ok(ReplicationCommand::Other) };
    let is = |word: Option<&str>, wanted: &str| word.is_some_and(|word| word.eq_ignore_ascii_case(wanted));
    let command = match first {
        "IDENTIFY_SYSTEM" | "TIMELINE_HISTORY" => return Ok(ReplicationCommand::Other),
        "BASE_BACKUP" | "READ_REPLICATION_SLOT" | "UPLOAD_MANIFEST" => return Err(physical_refusal()),
        "DROP_REPLICATION_SLOT" | "ALTER_REPLICATION_SLOT" => {
            slot_name(words.next()).map(|_| ReplicationCommand::Change)?
        }
        "START_REPLICATION" => match [words.next(), words.next(), words.next()] {
            [Some("SLOT"), name, Some("LOGICAL")] => ReplicationCommand::Start { slot: slot_name(name)? },
            _ => return Err(physical_refusal()),
        },
        "CREATE_REPLICATION_SLOT" => {
            let (slot, mut words) = (slot_name(words.next())?, words.peekable());
            let is_temporary = words.next_if_eq(&"TEMPORARY").is_some();
            words.next_if_eq(&"LOGICAL").ok_or_else(physical_refusal)?;
            if !PLUGINS.contains(&identifier(words.next().unwrap_or_default()).as_str()) {
                return Err(SqlError::not_supported("this output plugin is not available")
                    .hint(format!("Use one of {}.", PLUGINS.join(", "))));
            }
            ReplicationCommand::Create { slot, is_temporary }
        }
        _ if SQL_WORDS.iter().any(|word| is(Some(first), word)) => {
            let may_publish = words.any(|word| is(Some(word), "publication"));
            return Ok(if may_publish { ReplicationCommand::Publication } else { ReplicationCommand::Other });
        }
        _ if ["create", "alter", "drop"].iter().any(|word| is(Some(first), word))
            && is(words.next(), "publication") =>
        {
            return Ok(ReplicationCommand::Publication);
        }
        _ => {
            return Err(SqlError::not_supported(
                "this statement is not available on a replication connection",
            )
            .hint("Run it on an ordinary connection. Queries must not begin with a comment here."));
        }
    };
    if asks_two_phase(&text) {
        return Err(SqlError::not_supported("two-phase decoding is not available")
            .hint("Turn two_phase off. A prepared transaction is then sent when it commits."));
    }
    Ok(command)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commands_of_drivers_pass() {
        let create = |is_temporary| ReplicationCommand::Create { slot: "s".into(), is_temporary };
        for (text, command) in [
            (r#"CREATE_REPLICATION_SLOT "s" LOGICAL "test_decoding" ( SNAPSHOT 'nothing')"#, create(false)),
            ("CREATE_REPLICATION_SLOT S TEMPORARY LOGICAL pgoutput(TWO_PHASE false, FAILOVER)", create(true)),
            (
                r#"START_REPLICATION SLOT s LOGICAL 0/0 ("publication_names" 'two_phase_pub')"#,
                ReplicationCommand::Start { slot: "s".into() },
            ),
            ("DROP_REPLICATION_SLOT pg_1_sync_2_3 WAIT;", ReplicationCommand::Change),
            ("CREATE PUBLICATION p FOR ALL TABLES;", ReplicationCommand::Publication),
            (
                "SET statement_timeout = 9; CREATE PUBLICATION p FOR ALL TABLES;",
                ReplicationCommand::Publication,
            ),
            ("SELECT pg_catalog.set_config('search_path', '', false);", ReplicationCommand::Other),
        ] {
            assert_eq!(classify(text.as_bytes()), Ok(command), "{text}");
        }
    }

    #[test]
    fn what_reaches_beyond_the_tenant_is_refused() {
        for (text, code) in [
            ("BASE_BACKUP", "0A000"),
            ("START_REPLICATION SLOT s PHYSICAL 0/0", "0A000"),
            ("START_REPLICATION 0/0", "0A000"),
            ("CREATE_REPLICATION_SLOT s PHYSICAL", "0A000"),
            (r#"CREATE_REPLICATION_SLOT s LOGICAL "pgoutput""/../x""#, "0A000"),
            (r#"CREATE_REPLICATION_SLOT s LOGICAL "pgoutput x""#, "0A000"),
            ("CREATE_REPLICATION_SLOT s LOGICAL pgoutput (TWO_PHASE, FAILOVER false)", "0A000"),
            ("START_REPLICATION SLOT s LOGICAL 0/0 (two_phase 'on')", "0A000"),
            ("DROP_REPLICATION_SLOT R2", "42939"),
            ("DROP_REPLICATION_SLOT quorate_anchor", "42939"),
            (r#"DROP_REPLICATION_SLOT"r2""#, "0A000"),
            ("; CREATE DATABASE d", "0A000"),
        ] {
            assert_eq!(
                classify(text.as_bytes()).err().map(|error| error.code).unwrap_or_default(),
                code,
                "{text}"
            );
        }
    }
}
