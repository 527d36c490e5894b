//! Encoding and decoding of PostgreSQL's and the gate's messages. Stateless.

pub mod balancer;
pub mod frontend;
pub mod gate_message;
pub mod header;
pub mod reply;
pub mod startup;
