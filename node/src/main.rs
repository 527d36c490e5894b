//! The `quorate` binary: parses the command line and runs `app` or `demo`.

#![deny(clippy::print_stdout, clippy::print_stderr)]

use clap::Parser;
use quorate_node::cli::{Cli, CliCommand};
use quorate_node::exclusive::ExclusiveUse;
use quorate_node::{app, config, demo, telemetry};
use rustix::process::{Resource, Rlimit};
use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// EX_CONFIG of sysexits: a restart will not help.
const BAD_CONFIG: u8 = 78;

fn main() -> ExitCode {
    let cli = Cli::parse();
    telemetry::init();
    raise_descriptor_limit();
    let outcome = match cli.command {
        CliCommand::Node { config } => match config::Config::load(&config) {
            Ok(config) => ExclusiveUse::acquire(&config)
                .and_then(|_held| block_on(tokio::runtime::Builder::new_multi_thread(), app::run(config))),
            Err(error) => return fail(&error.into(), BAD_CONFIG),
        },
        // Single-threaded: the parent-death signal fires when the thread that spawned a node exits.
        CliCommand::Demo(options) => {
            block_on(tokio::runtime::Builder::new_current_thread(), demo::run(options))
        }
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(&error, 1),
    }
}

/// Raises the descriptor limit to its maximum, because each client needs a descriptor.
fn raise_descriptor_limit() {
    let limit = rustix::process::getrlimit(Resource::Nofile);
    let wanted = Rlimit { current: limit.maximum, maximum: limit.maximum };
    if let Err(error) = rustix::process::setrlimit(Resource::Nofile, wanted) {
        tracing::warn!(%error, "the limit of open descriptors could not be raised");
    }
}

fn block_on(
    mut runtime: tokio::runtime::Builder,
    work: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    runtime.enable_all().build()?.block_on(work)
}

/// Prints the error, with a trailing hint on its own line.
fn fail(error: &anyhow::Error, code: u8) -> ExitCode {
    let text = format!("{error:#}");
    match text.split_once("; hint: ") {
        Some((message, hint)) => telemetry::print_line(&format!("error: {message}\nhint: {hint}")),
        None => telemetry::print_line(&format!("error: {text}")),
    }
    ExitCode::from(code)
}
