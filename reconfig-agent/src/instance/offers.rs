//! The extensions and locales that an installation of PostgreSQL has. All of it blocks.

use quorate_model::needs;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Where the installation keeps its extensions. Not every package has `pg_config`.
pub fn extension_directory(bin: &Path, major: u32) -> Option<PathBuf> {
    let told = output(Command::new(bin.join("pg_config")).arg("--sharedir")).map(|text| text.trim().into());
    let beside = ["../share", "../share/postgresql", "../share/pgsql"].map(|share| bin.join(share));
    let packaged = [format!("/usr/share/postgresql/{major}"), format!("/usr/share/postgresql{major}")];
    let packaged =
        packaged.into_iter().filter(|_| bin.starts_with("/usr/lib") || bin.starts_with("/usr/libexec"));
    let shares = told.into_iter().chain(beside).chain(packaged.map(PathBuf::from));
    shares.map(|share| share.join("extension")).find(|directory| has_extension(directory, "plpgsql"))
}

pub fn has_extension(directory: &Path, name: &str) -> bool {
    directory.join(format!("{name}.control")).is_file()
}

pub fn extensions(directory: &Path) -> BTreeSet<String> {
    let files = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let names =
        files.filter_map(|file| Some(file.file_name().to_str()?.strip_suffix(".control")?.to_owned()));
    // The others describe single versions.
    names.filter(|name| !name.contains("--") && !name.contains(',')).collect()
}

/// In the form of [`needs`], and only those of UTF-8: all of a system's would not fit into the map. musl has no
/// program to list them.
pub fn locales() -> BTreeSet<String> {
    let listed = output(Command::new("locale").arg("-a")).unwrap_or_else(|| "C.UTF-8".to_owned());
    listed.lines().filter_map(needs::of_locale).filter(|need| !need.contains('.')).collect()
}

fn output(command: &mut Command) -> Option<String> {
    let output = command.env("LC_ALL", "C").output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).into_owned())
}
