//! Multiplexes the sessions that one worker forwards to another node on one connection.
//!
//! Sessions send many small messages. On a shared connection, concurrent messages need one TLS record and one
//! system call at each end, and a new session needs no handshake.
//!
//! Each stream is private, ordered and bounded. Per-stream windows keep a slow reader from blocking the
//! others. EOF arrives after the last bytes, even if the stream is dropped at once. If the connection breaks,
//! all its streams fail.
//!
//! One driver task reads for all streams. It batches writes until the ready tasks have run; a lone stream
//! writes immediately.

mod connection;
mod frame;
mod pool;
mod send_queue;

pub(crate) use connection::{Connection, MAX_STREAMS, MuxStream, Opened, drive};
pub(crate) use pool::StreamPool;
