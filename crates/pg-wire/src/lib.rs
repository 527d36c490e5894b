//! Frames the messages of PostgreSQL's protocol, everywhere but in the proxy's relay.
//!
//! ```text
//! message := kind u8, length u32 (counts itself), body
//! startup := length u32 (counts itself), code u32, body
//! ```
//! Every reader has a limit, and checks a length against it before it allocates. The parser of `postgres-protocol` has
//! no limit, and reads no client's messages, so only that crate's encoders are used.

mod bodies;
mod frame;
#[cfg(feature = "tokio")]
mod read;
pub mod scan;

pub use bodies::{
    PROTOCOL_3_0, column, error_field, error_response, query, startup_message, startup_parameters,
};
pub use frame::{
    FrameHeader, HEADER_BYTES, MAX_STARTUP_BYTES, Malformed, message, message_of, read_blocking,
    split_message, split_startup, startup_body_length,
};
#[cfg(feature = "tokio")]
pub use read::{read_body, read_header, read_message, read_startup};
