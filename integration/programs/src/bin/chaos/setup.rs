//! What a reader of the report needs in order to repeat the run.

use anyhow::Context;
use quorate_integration::binaries;
use quorate_integration::containers::unsafe_build;
use quorate_integration::document::{self, output_of};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Cargo's target directory.
fn target() -> anyhow::Result<PathBuf> {
    Ok(std::env::current_exe()?.ancestors().nth(2).context("where is this program")?.to_owned())
}

/// A new one for each run, so that a repetition keeps the evidence of a failure.
pub fn report_directory() -> anyhow::Result<PathBuf> {
    Ok(target()?.join("chaos").join(output_of(Command::new("date").arg("+%Y%m%d-%H%M%S"))))
}

pub fn describe() -> anyhow::Result<BTreeMap<&'static str, String>> {
    let daemon = binaries::quorate()?;
    let hash = output_of(Command::new("sha256sum").arg(&daemon));
    let build = if unsafe_build::has_switch(&daemon)? {
        "debug: the daemon has assertions, and the switch of the controls"
    } else {
        "release: the switch of the controls is not in the daemon's file"
    };
    let version = output_of(Command::new(&daemon).arg("--version"));
    Ok(BTreeMap::from([
        ("began", output_of(Command::new("date").args(["-u", "+%Y-%m-%d %H:%M UTC"]))),
        ("build", build.to_owned()),
        ("commit", document::commit()),
        ("daemon", format!("{version}, SHA-256 {}", hash.split(' ').next().unwrap_or_default())),
        ("machine", document::hardware()),
    ]))
}

/// The variable of `make` that selects the daemon under test, if one is needed.
pub fn daemon_variable() -> Option<String> {
    let given = std::env::var("QUORATE_BIN").ok()?;
    let release = target().and_then(|target| Ok(target.join("release/quorate").canonicalize()?));
    let is_release =
        release.is_ok_and(|release| Path::new(&given).canonicalize().is_ok_and(|it| it == release));
    Some(if is_release { "RELEASE=1".to_owned() } else { format!("QUORATE_BIN='{given}'") })
}
