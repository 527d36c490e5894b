//! The packages of the workspace: which files are theirs, and what they depend on.

use crate::workspace;
use anyhow::Context;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;

/// The directories of a package that only it and its dependents read.
const OWN_DIRECTORIES: [&str; 6] = ["src/", "tests/", "examples/", "recorded/", "assets/", "bucket/"];

pub struct WorkspacePackage {
    /// As `cargo -p` takes it.
    pub name: String,
    /// Relative to the workspace.
    directory: String,
    dependencies: Vec<String>,
}

impl WorkspacePackage {
    /// The last part of the directory, by which test jobs are named.
    pub fn short_name(&self) -> &str {
        self.directory.rsplit('/').next().unwrap_or_default()
    }
}

pub struct WorkspacePackages(Vec<WorkspacePackage>);

impl WorkspacePackages {
    pub fn read() -> anyhow::Result<WorkspacePackages> {
        let metadata = workspace::metadata()?;
        let root = metadata["workspace_root"].as_str().context("cargo metadata names no workspace")?;
        let name = |value: &Value| value["name"].as_str().map(str::to_owned);
        let parse = |package: &Value| {
            let directory =
                Path::new(package["manifest_path"].as_str()?).parent()?.strip_prefix(root).ok()?;
            Some(WorkspacePackage {
                name: name(package)?,
                directory: directory.to_str()?.to_owned(),
                dependencies: package["dependencies"].as_array()?.iter().filter_map(name).collect(),
            })
        };
        let packages = metadata["packages"].as_array().and_then(|all| all.iter().map(parse).collect());
        packages.map(WorkspacePackages).context("the packages in cargo metadata cannot be read")
    }

    pub fn by_short_name(&self, short_name: &str) -> Option<&WorkspacePackage> {
        self.0.iter().find(|package| package.short_name() == short_name)
    }

    /// The package that has this file among its sources. Manifests, scripts and shared test data belong to none.
    pub fn owner(&self, path: &str) -> Option<&WorkspacePackage> {
        let within = |package: &WorkspacePackage| path.strip_prefix(&package.directory)?.strip_prefix('/');
        let enclosing = self.0.iter().filter_map(|package| Some((package, within(package)?)));
        let (package, rest) = enclosing.min_by_key(|(_, rest)| rest.len())?;
        OWN_DIRECTORIES.iter().any(|own| rest.starts_with(own)).then_some(package)
    }

    /// The short names of these packages and of all that they depend on, directly or not.
    pub fn with_dependencies(&self, short_names: &[&str]) -> BTreeSet<&str> {
        let mut pending: Vec<_> = short_names.iter().filter_map(|name| self.by_short_name(name)).collect();
        let mut found = BTreeSet::new();
        while let Some(package) = pending.pop() {
            if found.insert(package.short_name()) {
                pending.extend(self.0.iter().filter(|other| package.dependencies.contains(&other.name)));
            }
        }
        found
    }
}
