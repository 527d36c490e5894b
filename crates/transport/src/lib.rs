//! TCP transport between nodes: one port per node, mutual TLS, calls and byte streams.
//!
//! The map, the agents, the proxy and admin statements all need calls with a deadline or private streams, and
//! an authenticated peer. A peer is identified only by the subject alternative name `n<ID>.quorate` in a
//! certificate signed by the cluster's authority, never by its address or its messages. Only
//! [`enrolment`] and [`region`] calls are taken from others.
//!
//! Services declare their calls with [`requests!`], and make them through [`TypedCalls`].
//!
//! A call ends within its deadline, and at once if its connection breaks. Frames, queues and connections are
//! bounded. The transport never retries a call, since only the caller knows whether that is safe. Nor does it
//! detect node failures: [`Peers::on_lost`] is a hint for the ring.
//!
//! ```text
//! connection := preface frame, reply frame, then
//!   rpc:    frames of message.rs in both directions
//!   stream: raw bytes
//!   streams: frames of mux in both directions
//! frame      := length u32 big-endian, body
//! ```

mod ask;
pub mod authority;
pub mod certificate;
mod dial;
pub mod enrolment;
mod error;
pub mod files;
mod frame;
mod handler;
mod identity;
mod link;
mod local;
mod message;
mod mux;
mod network;
mod peer_link;
mod peers;
pub mod places;
mod probe;
mod read_ahead;
pub mod region;
mod request;
mod service;
mod stream;
mod verify;

#[cfg(test)]
mod tests;

pub use ask::{CallBody, EncodedRequest, NodeReplies, PeerProtocol, RequestHandler, TypedCalls};
pub use error::{CallError, RpcError};
pub use frame::{MAX_FRAME_BYTES, decode, encode, read_frame, write_frame};
pub use handler::{Handler, StreamHandler};
pub use identity::{CA_FILE, CERTIFICATE_FILE, Identity, IdentityError, KEY_FILE};
pub use link::MAX_CALLS_IN_FLIGHT;
pub use local::{LocalStream, connect_unlinked, is_silent};
pub use network::PeerNetwork;
pub use peers::Peers;
pub use probe::{PROBE_BYTES, diagnose_link, pad_probe, probe_link};
pub use request::{BareReply, CommonRefusal, Protocol, Replied, ReplyTo, Request};
pub use service::{Service, StreamKind};
pub use stream::PeerStream;
pub use verify::any_server;
