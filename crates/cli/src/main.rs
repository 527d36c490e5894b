//! The `quorate` binary. It has a package of its own so that `cargo install quorate` finds it by that name.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    quorate_node::cli::main()
}
