//! `scripts/with-cache` with the real Cargo, on clones of a project that has one dependency with a build script.

#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The dependency is vendored, so Cargo treats it as one from a registry.
const SHARED_FILES: [(&str, &str); 5] = [
    (".cargo/config.toml", "source.crates-io.replace-with = 'here'\nsource.here.directory = 'vendor'"),
    ("vendor/foreign/.cargo-checksum.json", r#"{"files":{}}"#),
    ("vendor/foreign/Cargo.toml", "package = { name = 'foreign', version = '1.0.0', edition = '2024' }"),
    ("vendor/foreign/build.rs", "fn main() {}"),
    ("vendor/foreign/src/lib.rs", "pub fn say(text: &str) { print!(\"{text}\") }"),
];
const MANIFEST: &str =
    "package = { name = 'quorate', edition = '2024' }\ndependencies.foreign = '1'\n[workspace]";

fn write(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

fn with_cache(home: &Path, clone: &str) -> Command {
    let package = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").unwrap());
    let mut command = Command::new(package.join("../scripts/with-cache"));
    command.arg("debug").current_dir(home.join(clone));
    command.env("XDG_CACHE_HOME", home.join("cache")).env_remove("CARGO_TARGET_DIR");
    command
}

/// Builds and runs the clone's program, which prints the clone's name.
fn compiles_dependency(home: &Path, clone: &str) -> bool {
    let output =
        with_cache(home, clone).args(["cargo", "run", "--offline", "--color=never"]).output().unwrap();
    assert!(output.status.success() && output.stdout == clone.as_bytes(), "{output:?}");
    String::from_utf8_lossy(&output.stderr).contains("Compiling foreign")
}

#[test]
fn clones_share_only_dependencies_and_need_no_sound_cache() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path();
    for (path, text) in SHARED_FILES {
        write(&home.join(path), text);
    }
    // All sources are older than the first build, so Cargo would take its program for theirs if that were cached.
    for clone in ["first", "second", "damaged", "repaired", "unwritable"] {
        write(&home.join(clone).join("Cargo.toml"), MANIFEST);
        write(&home.join(clone).join("src/main.rs"), &format!("fn main() {{ foreign::say({clone:?}) }}"));
    }
    assert!(compiles_dependency(home, "first"));
    fs::remove_dir_all(home.join("first")).unwrap();
    assert!(!compiles_dependency(home, "second"));

    let entries = fs::read_dir(home.join("cache/quorate/dependencies/debug")).unwrap();
    let archive =
        entries.map(|entry| entry.unwrap().path().join("files.tar")).find(|path| path.exists()).unwrap();
    let mut bytes = fs::read(&archive).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(archive, bytes).unwrap();
    assert!(compiles_dependency(home, "damaged"));
    assert!(!compiles_dependency(home, "repaired"));

    fs::remove_dir_all(home.join("cache")).unwrap();
    write(&home.join("cache"), "a file in place of the directory");
    assert!(compiles_dependency(home, "unwritable"));
    assert_eq!(with_cache(home, "second").args(["sh", "-c", "exit 7"]).status().unwrap().code(), Some(7));
}
