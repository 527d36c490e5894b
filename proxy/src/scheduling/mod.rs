//! Scheduling of relay threads. It affects only speed.

pub mod busy_poll;
pub mod delayed_wake;
mod mode_selector;
pub mod priority;
