#![allow(clippy::unwrap_used)]

mod cases;
mod fleet;
mod properties;
