#![allow(clippy::unwrap_used)]

mod chunks;
mod cluster;
mod disks;
mod half_working;
mod links;
mod process;
mod recorded;
mod restored;
mod suite;
mod voters;
