//! The database name and server version that the admin port reports.

/// The database of the admin port's own statements.
pub const DATABASE: &str = "quorate";
/// The one that speaks PgBouncer's words.
pub const PGBOUNCER_DATABASE: &str = "pgbouncer";
/// Old enough that no current client warns about a newer server.
pub const SERVER_VERSION: &str = concat!("15.0 (Quorate ", env!("CARGO_PKG_VERSION"), ")");
pub const SERVER_VERSION_NUM: &str = "150000";
