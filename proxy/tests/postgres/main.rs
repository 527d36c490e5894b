//! Tests of in-process proxy nodes between real drivers and a real PostgreSQL.
//!
//! They form one binary, so that the proxy is linked only once.
#![allow(clippy::unwrap_used)]

mod common;

mod blocks;
mod certificates;
mod commits;
mod confirm;
mod effects;
mod farewells;
mod fragments;
mod logins;
mod outcomes;
mod pooled_servers;
mod pooling;
mod rarely_sent;
mod schema_changes;
mod sessions;
mod settings;
mod survive;
mod vanished;
