//! The command line. Doc comments become the help text.

use crate::demo;
use clap::{Parser, Subcommand};
use std::path::PathBuf;

/// Replicated PostgreSQL databases on a handful of machines.
#[derive(Parser)]
#[command(name = "quorate", version, arg_required_else_help = true)]
pub struct Cli {
    #[command(subcommand)]
    pub command: CliCommand,
}

#[derive(Subcommand)]
pub enum CliCommand {
    /// Run this machine's node until SIGTERM.
    Node {
        /// Path of the node's TOML configuration file.
        #[arg(long)]
        config: PathBuf,
    },
    /// Run a cluster on this machine, with a sample database.
    Demo(demo::DemoArgs),
}
