//! The link to other regions: pairing, and the short list of calls that a paired cluster may make.

mod link;
mod service;
mod wire;

pub use link::RegionLink;
