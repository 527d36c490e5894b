//! Which crate may depend on which. A new dependency between crates needs a change of this table, and so a reason.

use crate::workspace;
use anyhow::Context;
use serde_json::Value;
use std::collections::BTreeSet;

/// Crates of the workspace, each with those it may depend on. Names without the `quorate-` prefix.
const LAYERS: &[(&str, &str)] = &[
    // Checks wire and disk types in the tests of the crates that have some.
    ("recorded", ""),
    ("clock", ""),
    ("tasks", ""),
    ("model", ""),
    ("pg-files", "model"),
    ("pg-wire", ""),
    ("transport", "tasks model recorded"),
    ("audit", "tasks clock model transport recorded"),
    ("ring", "tasks clock model recorded"),
    ("throttle", "tasks model pg-files"),
    ("fleet", "tasks model"),
    ("units", "model sql"),
    ("partition-map", "tasks model transport recorded"),
    ("reconfig-agent", "tasks clock model pg-files transport fleet sql recorded pg-wire"),
    ("archive", "tasks clock model pg-files recorded pg-wire"),
    ("backup", "tasks clock model fleet transport partition-map reconfig-agent archive recorded"),
    ("sql", "recorded pg-wire"),
    ("proxy", "tasks clock model transport throttle sql audit recorded pg-wire"),
    ("history", "tasks clock model throttle sql proxy recorded"),
    ("tenancy", "tasks clock model fleet transport partition-map proxy audit recorded"),
    ("config", "model transport recorded"),
    (
        "geo",
        "tasks clock model fleet transport partition-map reconfig-agent archive backup proxy config pg-files recorded",
    ),
    ("control", "clock tasks model transport partition-map ring reconfig-agent proxy recorded"),
    (
        "governor",
        "tasks clock model transport partition-map throttle fleet reconfig-agent proxy config recorded",
    ),
    (
        "admin",
        "tasks model transport partition-map throttle fleet reconfig-agent archive backup proxy config governor geo audit sql \
        history operator",
    ),
    ("console", "model transport admin"),
    (
        "node",
        "tasks clock model transport ring throttle fleet partition-map reconfig-agent proxy tenancy backup \
        config control governor geo admin console audit history pg-files recorded",
    ),
    (
        "quorate",
        "tasks node clock model transport partition-map ring reconfig-agent archive proxy config admin units pg-wire",
    ),
    // Runs the daemon's control plane in one process, on a simulated platform.
    ("sim", "clock tasks model transport ring fleet partition-map reconfig-agent proxy control"),
    // Runs the daemon's coordinator and planner against modelled nodes.
    ("fleet-sim", "model transport ring fleet reconfig-agent"),
    // Looks at the daemon from outside, as its users do. One test plays a node that has gone wrong.
    ("integration", "model transport operator"),
    ("programs", "integration"),
    // Runs the daemon's decisions inside models.
    ("checker", "clock model ring reconfig-agent"),
    // Draws random statements, and runs them on two maps. A test of the admin port checks that it forgets none.
    ("operator", "model"),
    ("xtask", ""),
    (FEATURES, ""),
];

/// The crate that unifies features. Every other depends on it, and it on every foreign crate.
const FEATURES: &str = "features";

/// Foreign crates that only one crate may name, so that replacing one stays a change of one crate.
const CONFINED: &[(&str, &str)] = &[
    ("openraft", "partition-map"),
    ("openraft-rt-tokio", "partition-map"),
    ("redb", "partition-map"),
    ("foca", "ring"),
    ("object_store", "archive"),
    ("age", "archive"),
    ("pgwire", "admin quorate"),
    ("axum", "console node"),
    ("maud", "console integration programs"),
    ("clap", "quorate integration programs checker operator sim fleet-sim"),
    ("stateright", "checker"),
    ("anyhow", "config control admin node quorate integration programs sim fleet-sim xtask"),
];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Edge {
    pub from: String,
    pub to: String,
    /// Whether `to` is a crate of this workspace.
    pub is_member: bool,
}

/// The edges that Cargo sees, dev- and build-dependencies included.
pub fn of_workspace() -> anyhow::Result<Vec<Edge>> {
    parse(&workspace::metadata()?)
}

fn parse(metadata: &Value) -> anyhow::Result<Vec<Edge>> {
    let packages = metadata["packages"].as_array().context("cargo metadata names no packages")?;
    let name = |value: &Value| -> anyhow::Result<String> {
        let name = value["name"].as_str().context("a package without a name")?;
        Ok(name.strip_prefix("quorate-").unwrap_or(name).to_owned())
    };
    let members = packages.iter().map(name).collect::<anyhow::Result<Vec<String>>>()?;
    let mut edges = Vec::new();
    for package in packages {
        let from = name(package)?;
        for dependency in package["dependencies"].as_array().context("a package without dependencies")? {
            let to = name(dependency)?;
            // Workspace members are found by path; a foreign crate of the same short name is not one of them.
            let is_member = dependency["path"].is_string() && members.contains(&to);
            edges.push(Edge { from: from.clone(), to, is_member });
        }
    }
    edges.sort();
    edges.dedup();
    Ok(edges)
}

/// Says what is wrong with each edge that is not allowed.
pub fn wrong(edges: &[Edge]) -> Vec<String> {
    edges.iter().filter_map(fault).collect()
}

/// Says which edges to or from [`FEATURES`] are missing.
pub fn not_unified(edges: &[Edge]) -> Vec<String> {
    let wanted = edges.iter().filter(|edge| edge.from != FEATURES).flat_map(|edge| {
        let foreign = (!edge.is_member).then_some((FEATURES, edge.to.as_str()));
        foreign.into_iter().chain([(edge.from.as_str(), FEATURES)])
    });
    let missing: BTreeSet<(&str, &str)> =
        wanted.filter(|(from, to)| !edges.iter().any(|edge| edge.from == *from && edge.to == *to)).collect();
    let problem = |(from, to)| format!("{from} must depend on {to}: see xtask/features/src/lib.rs");
    missing.into_iter().map(problem).collect()
}

fn fault(edge: &Edge) -> Option<String> {
    let Edge { from, to, is_member } = edge;
    if to == FEATURES || from == FEATURES && !is_member {
        return None;
    }
    if *is_member {
        return match LAYERS.iter().find(|(name, _)| name == from) {
            None => Some(format!("{from} has no layer: add it to xtask/src/check/crates.rs")),
            Some((_, allowed)) if !allowed.split(' ').any(|name| name == to) => {
                Some(format!("{from} -> {to} (allowed: {allowed})"))
            }
            Some(_) => None,
        };
    }
    let (_, owners) = CONFINED.iter().find(|(name, _)| name == to)?;
    (!owners.split(' ').any(|name| name == from))
        .then(|| format!("{from} -> {to} (only these may name it: {owners})"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edge(from: &str, to: &str, is_member: bool) -> Edge {
        Edge { from: from.to_owned(), to: to.to_owned(), is_member }
    }

    #[test]
    fn the_workspace_follows_the_layers() -> anyhow::Result<()> {
        let found = of_workspace()?;
        assert!(
            found.iter().any(|e| e.from == "node" && e.to == "model"),
            "the reader sees edges: {found:?}"
        );
        assert_eq!(wrong(&found), Vec::<String>::new());
        Ok(())
    }

    #[test]
    fn every_member_has_a_layer() -> anyhow::Result<()> {
        let found = of_workspace()?;
        for edge in &found {
            assert!(LAYERS.iter().any(|(name, _)| *name == edge.from), "{} has no layer", edge.from);
        }
        Ok(())
    }

    #[test]
    fn an_edge_upwards_is_caught() {
        for (from, to) in [
            ("model", "transport"),
            ("ring", "transport"),
            ("proxy", "partition-map"),
            ("integration", "node"),
        ] {
            assert_eq!(wrong(&[edge(from, to, true)]).len(), 1, "{from} -> {to}");
        }
        assert_eq!(wrong(&[edge("node", "proxy", true), edge("proxy", "model", true)]), Vec::<String>::new());
    }

    #[test]
    fn a_foreign_crate_outside_its_owner_is_caught() {
        assert_eq!(wrong(&[edge("node", "openraft", false)]).len(), 1);
        assert_eq!(wrong(&[edge("partition-map", "openraft", false)]), Vec::<String>::new());
    }

    #[test]
    fn a_crate_whose_features_are_not_unified_is_caught() {
        let edges =
            [edge("model", "serde", false), edge("model", FEATURES, true), edge(FEATURES, "serde", false)];
        assert_eq!(not_unified(&edges), Vec::<String>::new());
        assert_eq!(not_unified(&edges[..2]).len(), 1);
        assert_eq!(not_unified(&[edges[0].clone(), edges[2].clone()]).len(), 1);
    }

    #[test]
    fn an_unlisted_crate_is_caught() {
        assert_eq!(wrong(&[edge("sidecar", "model", true)]).len(), 1);
    }

    #[test]
    fn a_planted_edge_is_seen_in_the_manifest() -> anyhow::Result<()> {
        let metadata = serde_json::json!({ "packages": [
            { "name": "quorate-model", "dependencies": [{ "name": "quorate-proxy", "path": "/x/proxy" }] },
            { "name": "quorate-proxy", "dependencies": [{ "name": "serde" }] },
        ]});
        let found = parse(&metadata)?;
        assert_eq!(wrong(&found), ["model -> proxy (allowed: )"]);
        Ok(())
    }
}
