//! The archive against real PostgreSQL, directories and an S3 server in this process.
#![allow(clippy::unwrap_used)]

mod bases;
mod instance;
mod restores;
mod s3;
mod scene;
mod script;
mod stores;
