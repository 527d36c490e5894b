#![allow(clippy::unwrap_used)]

mod cluster;
mod disks;
mod links;
mod process;
mod restored;
mod suite;
mod voters;
