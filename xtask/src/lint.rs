//! The lints that CI runs. Warnings are errors.

use crate::workspace::{cargo, command, script};
use std::process::Command;

pub fn commands() -> Vec<(&'static str, Command)> {
    // With the examples, the dependencies have the features that they have for clippy, and are not checked again.
    let mut rustdoc =
        cargo("doc --workspace --lib --bins --examples --no-deps --document-private-items --keep-going");
    // The documentation is for contributors, so public items may link to private ones.
    rustdoc.env("RUSTDOCFLAGS", "-D warnings -A rustdoc::private_intra_doc_links");
    let mut commands = vec![
        // A build may have replaced this program's file since it started.
        ("structure", command("/proc/self/exe", &["check"])),
        ("formatting", cargo("fmt --all --check")),
        ("clippy", cargo("clippy --workspace --all-targets --keep-going -- -D warnings")),
        ("rustdoc", rustdoc),
        ("dependencies", script("deny", &[])),
    ];
    // Workspaces of their own.
    for (formatting, clippy, directory) in [
        ("formatting of fuzz targets", "clippy of fuzz targets", "proxy/fuzz"),
        ("formatting of drivers", "clippy of drivers", "integration/drivers/rust"),
    ] {
        let manifest = format!("--manifest-path {directory}/Cargo.toml");
        commands.push((formatting, cargo(&format!("fmt --check {manifest}"))));
        let mut lint = cargo(&format!("clippy --locked {manifest} -- -D warnings"));
        // Nothing is linked, so libFuzzer's C++ need not be compiled.
        lint.env("CUSTOM_LIBFUZZER_PATH", "/dev/null/libfuzzer.a");
        lint.env("CARGO_TARGET_DIR", crate::workspace::target().join("drivers"));
        commands.push((clippy, lint));
    }
    commands
}
