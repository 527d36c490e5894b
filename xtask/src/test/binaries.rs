//! Builds the workspace and finds its test binaries.

use crate::workspace::{cargo, command, script};
use anyhow::{Context, ensure};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

pub struct TestBinary {
    pub name: String,
    executable: PathBuf,
    package: PathBuf,
}

impl TestBinary {
    pub fn starts_clusters(&self) -> bool {
        self.name == "promises"
    }

    /// Started as Cargo starts it.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = command(&self.executable, arguments);
        command.current_dir(&self.package).env("CARGO_MANIFEST_DIR", &self.package);
        command
    }

    /// The tests whose names contain `filter`.
    pub fn list(&self, filter: &str) -> anyhow::Result<Vec<String>> {
        let output = self.command(&["--list", filter]).output()?;
        ensure!(output.status.success(), "{} cannot list its tests", self.name);
        let text = String::from_utf8_lossy(&output.stdout);
        Ok(text.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
    }
}

// Always the whole workspace, and at least one test: Cargo unifies features over the selection, so a smaller one would
// compile dependencies a second time.
pub const BUILD_ALL: &str = "build --workspace --lib --bins --tests";
pub const BUILD_FOR_CLUSTERS: &str = "build --workspace --bins --test promises";

/// A wrapper that the contributor has set stays.
pub fn build_command(line: &str) -> Command {
    let mut build = cargo(line);
    if std::env::var_os("RUSTC_WRAPPER").is_none() {
        build.env("RUSTC_WRAPPER", script("rustc-for-tests", &[]).get_program());
    }
    build
}

pub fn build(line: &str) -> anyhow::Result<Vec<TestBinary>> {
    let mut build = build_command(&format!("{line} --message-format=json-render-diagnostics"));
    let output = build.stderr(Stdio::inherit()).output().context("starting cargo")?;
    ensure!(output.status.success(), "the build failed");
    let mut binaries: Vec<TestBinary> =
        String::from_utf8_lossy(&output.stdout).lines().filter_map(parse).collect();
    // The two that start PostgreSQL take longest and go first.
    binaries
        .sort_by_key(|b| (!matches!(b.name.as_str(), "postgres" | "quorate_reconfig_agent"), b.name.clone()));
    Ok(binaries)
}

fn parse(line: &str) -> Option<TestBinary> {
    let message =
        serde_json::from_str::<Value>(line).ok().filter(|message| message["profile"]["test"] == true)?;
    Some(TestBinary {
        name: message["target"]["name"].as_str()?.to_owned(),
        executable: message["executable"].as_str()?.into(),
        package: Path::new(message["manifest_path"].as_str()?).parent()?.to_owned(),
    })
}
