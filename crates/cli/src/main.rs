//! The `quorate` program: the command line, the demo, and the start of the daemon.

// The print macros panic on a write error, such as a full disk.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod cli;
mod demo;
mod failure;
#[cfg(test)]
mod generated_docs;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    cli::main()
}
