//! Determines which settings a SET or RESET changes.

/// Longer names are not kept.
pub(super) const MAX_NAME: usize = 256;

/// `SET seed` is equivalent to `setseed`; its value cannot be read back.
pub(super) const SEED: &[u8] = b"seed";

/// The settings that a command changes.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SetTarget<'a> {
    /// Known settings, for the session.
    Known(&'a [&'a str]),
    /// A setting given by name, for the session.
    Session(&'a str),
    /// A setting given by name, for the transaction.
    Local(&'a str),
    /// Nothing that outlives the transaction.
    Nothing,
    All,
    Unknown,
}

const CHARACTERISTICS: &[&str] =
    &["default_transaction_isolation", "default_transaction_read_only", "default_transaction_deferrable"];

/// Whether this is a plain setting name.
pub(super) fn is_name(name: &[u8]) -> bool {
    !name.is_empty()
        && name.iter().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'.' | b'$' | b'-'))
}

/// Resolves special syntax such as `TIME ZONE` to setting names.
fn special_syntax(head: &str) -> Option<&'static [&'static str]> {
    let begins = |words: &str| head.strip_prefix(words).is_some_and(|r| r.is_empty() || r.starts_with(' '));
    const ALL: [(&str, &[&str]); 8] = [
        ("time zone", &["timezone"]),
        ("names", &["client_encoding"]),
        ("schema", &["search_path"]),
        ("role", &["role"]),
        // Changing the session user resets the role.
        ("session authorization", &["session_authorization", "role"]),
        ("session_authorization", &["session_authorization", "role"]),
        ("xml option", &["xmloption"]),
        ("transaction isolation", &["transaction_isolation"]),
    ];
    ALL.iter().find(|(words, _)| begins(words)).map(|(_, names)| *names)
}

/// `head` holds the lowercase words after SET, such as `local a.b` or `session characteristics as …`.
pub(super) fn set(head: &str) -> SetTarget<'_> {
    let (head, local) = match head.strip_prefix("local ") {
        Some(rest) => (rest, true),
        None => (head, false),
    };
    if head.starts_with("session characteristics") {
        return SetTarget::Known(CHARACTERISTICS);
    }
    let is_user = head.starts_with("session authorization");
    let head = if is_user { head } else { head.strip_prefix("session ").unwrap_or(head) };
    if head == "transaction" || head.starts_with("transaction ") || head.starts_with("constraints ") {
        return SetTarget::Nothing;
    }
    match special_syntax(head) {
        Some(_) if local => SetTarget::Nothing,
        Some(names) => SetTarget::Known(names),
        None if !is_name(head.as_bytes()) => SetTarget::Unknown,
        None if local => SetTarget::Local(head),
        None => SetTarget::Session(head),
    }
}

/// `head` holds the lowercase words after RESET.
pub(super) fn reset(head: &str) -> SetTarget<'_> {
    match special_syntax(head) {
        _ if head == "all" => SetTarget::All,
        Some(names) => SetTarget::Known(names),
        None if is_name(head.as_bytes()) => SetTarget::Session(head),
        None => SetTarget::Unknown,
    }
}
