//! The database name and server version that the admin port reports.

/// The one database of the admin port.
pub const DATABASE: &str = "quorate";
/// Old enough that no current client warns about a newer server.
pub const SERVER_VERSION: &str = concat!("15.0 (Quorate ", env!("CARGO_PKG_VERSION"), ")");
pub const SERVER_VERSION_NUM: &str = "150000";
