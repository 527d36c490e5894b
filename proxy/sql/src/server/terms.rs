//! What all kinds of rewriting share.

/// With the session's mark behind it, the message of a block's notice. Its detail is the command tag, and its hint an
/// order's text in hexadecimal. A block's own errors name it as their table.
pub const NOTICE_PREFIX: &str = "quorate ";

#[derive(Clone, Debug, Default)]
pub struct RewriteHelpers {
    /// The session is the admin login's, and no superuser's.
    pub is_admin: bool,
    /// PostgreSQL 16 or later.
    pub has_grantors: bool,
    /// Those that an operator has allowed.
    pub extensions: Vec<String>,
}

/// What the client is told about its text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RewriteNotice {
    /// A weaker value of `synchronous_commit` was replaced.
    CommitsStaySynchronous,
    /// It may be meant to signal the sessions of other databases, but does not.
    OnlyThisDatabase,
}
