//! The PostgreSQL protocol, as far as a relay has to know it. Pure: bytes in, decisions out.

pub mod frontend;
pub mod gate_message;
pub mod header;
pub mod reply;
pub mod startup;
