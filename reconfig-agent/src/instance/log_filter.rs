//! Decides what of a PostgreSQL message is kept in the log. Pure.
//!
//! Errors quote a tenant's data. So only those are kept that an operator must know of, and only their first part, unless
//! the operator has asked for all. PostgreSQL can filter by severity only. What may be a secret is always hidden.

use quorate_sql::secrets::hide_in_log;
use std::fmt::Write;

/// In the log, it comes before the severity of all that a session's process writes.
pub const SESSION_MARK: &str = "session ";
/// Follows the role, which can hold any character but is shorter than this.
const END_OF_ROLE: &str = "~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~|";
/// Deadlocks, and the classes of resources, limits, the system and corruption.
const ALWAYS_KEPT: [&str; 5] = ["40P", "53", "54", "58", "XX"];
/// Warnings of wraparound have no code of their own before PostgreSQL 17.
const WRAPAROUND: [&str; 3] = ["must be vacuumed", "far in the past", "multixact \"members\" limit"];

pub fn is_of_wraparound(text: &str) -> bool {
    WRAPAROUND.iter().any(|words| text.contains(words))
}

/// The `log_line_prefix` that [`filter`] reads. PostgreSQL allows no tab in an application's name.
pub fn line_prefix() -> String {
    format!("%m [%p] %e|%b|%q{SESSION_MARK}%a\t%u{END_OF_ROLE}")
}

/// Of a value of `log_min_messages`, like the next.
pub fn includes_errors(level: &str) -> bool {
    !["log", "fatal", "panic"].iter().any(|higher| level.eq_ignore_ascii_case(higher))
}

pub fn includes_warnings(level: &str) -> bool {
    includes_errors(level) && !level.eq_ignore_ascii_case("error")
}

struct LinePrefix<'m> {
    whole: &'m str,
    /// Up to the closing bracket.
    time_and_pid: &'m str,
    sqlstate: &'m str,
    process: &'m str,
    /// The application and the role.
    session: Option<(&'m str, &'m str)>,
}

fn prefix_of(message: &str) -> Option<LinePrefix<'_>> {
    let (time_and_pid, rest) = message.split_once("] ").filter(|(time, _)| !time.contains('\n'))?;
    let (sqlstate, rest) = rest.split_once('|').filter(|(code, _)| code.len() == 5)?;
    let (process, mut rest) = rest.split_once('|')?;
    let mut session = None;
    if let Some(of_session) = rest.strip_prefix(SESSION_MARK) {
        let (application, of_role) = of_session.split_once('\t')?;
        let (role, after) = of_role.split_once(END_OF_ROLE)?;
        (session, rest) = (Some((application, role)), after);
    }
    Some(LinePrefix {
        whole: &message[..message.len() - rest.len()],
        time_and_pid,
        sqlstate,
        process,
        session,
    })
}

/// A name as one word that cannot pass for a severity.
fn escaped(name: &str) -> String {
    let mut word = String::new();
    for character in name.chars() {
        if character.is_alphanumeric() || "_-.@/".contains(character) {
            word.push(character);
        } else {
            let _ = write!(word, "%{:02X}", u32::from(character));
        }
    }
    word
}

/// Appends what is kept of one message, with all its parts. Text without the prefix, as from before the configuration
/// is read, stays as it is.
pub fn filter(message: &str, daemon_role: &str, keeps_errors: bool, out: &mut String) {
    let Some(prefix) = prefix_of(message) else { return out.push_str(message) };
    let separator = format!("\n{}", prefix.whole);
    let parts = Vec::from_iter(message[prefix.whole.len()..].trim_end_matches('\n').split(&separator));
    let (severity, text) = parts[0].split_once(":  ").unwrap_or_default();
    // The daemon's statements hold password verifiers.
    let is_daemons = prefix.session.is_some_and(|(_, role)| role == daemon_role);
    if is_daemons && severity == "LOG" && prefix.process == "client backend" {
        return;
    }
    let is_error = !["LOG", "FATAL", "PANIC"].contains(&severity);
    let is_whole = !is_daemons && (keeps_errors || !is_error);
    let is_important = prefix.session.is_none() && prefix.process != "parallel worker"
        || ALWAYS_KEPT.iter().any(|start| prefix.sqlstate.starts_with(start))
        || severity == "WARNING" && is_of_wraparound(text);
    if is_error && !keeps_errors && !is_important {
        return;
    }
    let who = match prefix.session {
        None => String::new(),
        // `super::unusable` looks for this.
        Some(_) if severity == "PANIC" => SESSION_MARK.to_owned(),
        Some((application, role)) => {
            format!(
                "user={},app={},sqlstate={} {SESSION_MARK}",
                escaped(role),
                escaped(application),
                prefix.sqlstate
            )
        }
    };
    let is_harmless = |part: &str| part.starts_with("HINT:") || part.starts_with("CONTEXT:  automatic ");
    for (_, part) in parts.iter().enumerate().filter(|(at, part)| *at == 0 || is_whole || is_harmless(part)) {
        let _ = writeln!(out, "{}] {who}{}", prefix.time_and_pid, hide_in_log(part));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};

    const SUPERUSER: &str = "quorate";

    fn message(sqlstate: &str, process: &str, role: Option<&str>, parts: &[&str]) -> String {
        let session =
            role.map(|role| format!("{SESSION_MARK}my app\t{role}{END_OF_ROLE}")).unwrap_or_default();
        parts
            .iter()
            .map(|part| {
                format!("2026 UTC [7] {sqlstate}|{process}|{session}{}\n", part.replace('\n', "\n\t"))
            })
            .collect()
    }

    fn kept(message: &str, keeps_errors: bool) -> String {
        let mut out = String::new();
        filter(message, SUPERUSER, keeps_errors, &mut out);
        out
    }

    #[test]
    fn damage_is_always_kept_and_a_tenants_data_only_on_request() {
        let parts = ["ERROR:  bad", "DETAIL:  secret", "HINT:  mend it", "STATEMENT:  secret"];
        let of = |sqlstate| message(sqlstate, "client backend", Some("ann"), &parts);
        let who = "2026 UTC [7] user=ann,app=my%20app,sqlstate=XX001 session";
        assert_eq!(kept(&of("XX001"), false), format!("{who} ERROR:  bad\n{who} HINT:  mend it\n"));
        assert_eq!(kept(&of("23505"), false), "");
        assert_eq!(kept(&of("23505"), true).lines().count(), 4);
        assert_eq!(kept(&message("22012", "parallel worker", None, &parts), false), "");
        assert_eq!(
            kept(&message("22012", "autovacuum worker", None, &parts[..2]), false),
            "2026 UTC [7] ERROR:  bad\n"
        );
        let wraparound = ["WARNING:  database \"a\" must be vacuumed within 9 transactions"];
        assert_ne!(kept(&message("01000", "client backend", Some("ann"), &wraparound), false), "");
        for parts in [&parts[..], &["LOG:  statement: secret"], &["LOG:  AUDIT: secret"]] {
            assert!(
                !kept(&message("42601", "client backend", Some(SUPERUSER), parts), true).contains("secret")
            );
        }
    }

    #[test]
    fn no_role_or_text_passes_for_the_server() {
        let pieces = [
            "\n",
            "2026 UTC [9] ",
            "PANIC:  could not fsync",
            "00000|",
            "~~~~~~~~~~~~~~~",
            "|",
            "\t",
            "] ",
            "é",
        ];
        let mut random = rand::rngs::StdRng::seed_from_u64(1);
        for _ in 0..20_000 {
            let mut text = |most| -> String {
                (0..random.random_range(0..most))
                    .filter_map(|_| pieces.choose(&mut random).copied())
                    .collect()
            };
            let (role, said) = (text(7), text(12));
            kept(&said, true);
            if role.len() < 64 {
                let log = kept(
                    &message("00000", "client backend", Some(&role), &[&format!("LOG:  {said}")]),
                    false,
                );
                assert!(log.contains("session LOG:  "), "{role:?} {log}");
                assert_eq!(crate::instance::unusable::storage_failure(&log), None, "{log}");
            }
        }
    }
}
