//! Which nodes an upgrade restarts, and in which order; or why it must not begin. Pure.

use super::view::ShownRow;
use crate::failure::hinted;
use quorate_model::Release;
use std::collections::BTreeMap;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UpgradeGoal {
    Version(String),
    Postgres,
}

/// A node, from `SHOW NODES`, and its programs, from `SHOW UPGRADE` or in the same columns from a hook.
#[derive(Clone, Debug)]
pub struct UpgradeNode {
    pub shown: ShownRow,
    pub programs: ShownRow,
}

impl UpgradeNode {
    pub fn name(&self) -> &str {
        self.shown.node()
    }

    pub fn version(&self) -> &str {
        self.shown.get("version")
    }

    pub fn domain(&self) -> &str {
        self.shown.get("update_domain")
    }

    /// An earlier command has restarted it, and was interrupted.
    pub fn is_on_trial(&self) -> bool {
        matches!(self.programs.get("state"), "on trial" | "restarting")
    }
}

impl UpgradeGoal {
    /// The version that the node has afterwards.
    pub fn version<'a>(&'a self, node: &'a UpgradeNode) -> &'a str {
        match self {
            UpgradeGoal::Version(version) => version,
            UpgradeGoal::Postgres => node.version(),
        }
    }

    pub fn is_reached(&self, node: &UpgradeNode) -> bool {
        let programs = &node.programs;
        match self {
            UpgradeGoal::Version(to) => node.version() == to && programs.get("runs_installed") != "false",
            UpgradeGoal::Postgres => programs.get("postgres") == programs.get("postgres_installed"),
        }
    }

    fn obstacle(&self, node: &UpgradeNode) -> Option<String> {
        let (name, programs, wanted) = (node.name(), &node.programs, self.version(node));
        let installed = programs.get("installed");
        let lacks = |running: &str| {
            let major = |version: &str| version.split('.').next().map(str::to_owned);
            programs.get("postgres_installed").split(", ").all(|found| major(found) != major(running))
        };
        if node.shown.get("membership") != "member" {
            Some(format!("{name} is {}", node.shown.get("membership")))
        } else if installed.is_empty() {
            Some(format!("what {name} has installed is not known: {}", programs.get("detail")))
        } else if installed != wanted {
            Some(format!("{name} has {installed} installed, not {wanted}"))
        } else {
            let lost = programs.get("postgres").split(", ").find(|v| !v.is_empty() && lacks(v))?;
            Some(format!("{name} would not find the major of PostgreSQL {lost} again"))
        }
    }
}

/// Refuses a version that cannot share a cluster with these. A held release counts as one that runs.
pub fn check_releases<'a>(to: &str, versions: impl Iterator<Item = &'a str>) -> anyhow::Result<()> {
    let new = Release::of(to);
    for old in versions.map(Release::of) {
        let follows = [Release { minor: old.minor + 1, ..old }, Release { major: old.major + 1, minor: 0 }];
        if new < old {
            return Err(hinted(format!("{to} is older than release {old}"), "there is no downgrade"));
        }
        if new != old && !follows.contains(&new) {
            return Err(hinted(
                format!("{to} does not follow release {old}"),
                "take each release in turn, and finish each upgrade",
            ));
        }
    }
    Ok(())
}

/// The nodes to take, by update domain. A domain that was begun comes first, and then that of the node `first`.
pub fn domains(
    goal: &UpgradeGoal,
    nodes: &[UpgradeNode],
    first: &str,
) -> Result<Vec<Vec<UpgradeNode>>, String> {
    let obstacles = Vec::from_iter(nodes.iter().filter_map(|node| goal.obstacle(node)));
    if !obstacles.is_empty() {
        return Err(obstacles.join("; "));
    }
    let mut domains: BTreeMap<(&str, &str), Vec<UpgradeNode>> = BTreeMap::new();
    for node in nodes.iter().filter(|node| node.is_on_trial() || !goal.is_reached(node)) {
        // Trials may lapse together, and only nodes of one fault domain have no database in common.
        domains.entry((node.domain(), node.shown.get("fault_domain"))).or_default().push(node.clone());
    }
    // No other node can stop beside one that is drained, and its turn ends that drain.
    let is_drained = |node: &UpgradeNode| node.programs.get("drain") == "restart";
    let is_done = |node: &&UpgradeNode| !node.is_on_trial() && goal.is_reached(node);
    if let Some(node) =
        nodes.iter().filter(is_done).find(|node| is_drained(node)).filter(|_| !domains.is_empty())
    {
        return Err(format!("{0} is drained for a restart, which \"quorate undrain {0}\" ends", node.name()));
    }
    let rank = |node: &UpgradeNode| (!is_drained(node), !node.is_on_trial(), node.name() != first);
    let mut domains = Vec::from_iter(domains.into_values());
    domains.iter_mut().for_each(|domain| domain.sort_by_key(rank));
    domains.sort_by_key(|domain| domain.first().map(rank));
    Ok(domains)
}

#[cfg(test)]
mod tests {
    use super::super::view::tests::row;
    use super::*;

    /// Nodes n1, n2, … in two domains, each changed as given.
    fn plan(goal: &UpgradeGoal, changes: &[&str], first: &str) -> Result<String, String> {
        let node = |(at, change): (usize, &&str)| {
            let all = row(&format!(
                "node=n{},update_domain=u{},membership=member,version=0.6.0,installed=0.6.1,postgres=15.1,\
                 postgres_installed=15.1,{change}",
                at + 1,
                at % 2
            ));
            UpgradeNode { shown: all.clone(), programs: all }
        };
        let domains = domains(goal, &Vec::from_iter(changes.iter().enumerate().map(node)), first)?;
        let names =
            |domain: &Vec<UpgradeNode>| Vec::from_iter(domain.iter().map(UpgradeNode::name)).join(" ");
        Ok(Vec::from_iter(domains.iter().map(names)).join(", "))
    }

    #[test]
    fn what_is_done_is_left_out_and_what_was_begun_comes_first() {
        let goal = &UpgradeGoal::Version("0.6.1".to_owned());
        assert_eq!(plan(goal, &["", "", "", ""], "n4").unwrap(), "n4 n2, n1 n3");
        assert_eq!(plan(goal, &["", "", "fault_domain=f", ""], "").unwrap(), "n1, n3, n2 n4");
        let (done, rebuilt) = ("version=0.6.1", "version=0.6.1,runs_installed=false");
        assert_eq!(plan(goal, &[done, rebuilt, done, ""], "").unwrap(), "n2 n4");
        assert_eq!(plan(goal, &["", "", "", "version=0.6.1,state=on trial"], "n1").unwrap(), "n4 n2, n1 n3");
        assert_eq!(plan(goal, &["", "", "", "drain=restart"], "n1").unwrap(), "n4 n2, n1 n3");
        assert!(
            plan(goal, &["", "version=0.6.1,drain=restart"], "").unwrap_err().contains("quorate undrain n2")
        );
        let refusal =
            plan(goal, &["installed=0.6.0", "installed=", "membership=joining", ""], "").unwrap_err();
        assert!(["n1 has 0.6.0", "what n2 has", "n3 is joining"].iter().all(|why| refusal.contains(why)));
    }

    #[test]
    fn postgres_is_upgraded_only_within_its_major_and_without_another_quorate() {
        let plan = |change: &str| plan(&UpgradeGoal::Postgres, &["version=0.6.1", change], "");
        assert_eq!(plan("version=0.6.1,postgres_installed=15.2").unwrap(), "n2");
        assert!(plan("version=0.6.1,postgres_installed=16.0").unwrap_err().contains("15.1"));
        assert!(plan("postgres_installed=15.2").unwrap_err().contains("has 0.6.1 installed"));
    }

    #[test]
    fn only_neighbouring_releases_meet() {
        let check = |to, versions: &[&str]| check_releases(to, versions.iter().copied()).is_ok();
        assert!(check("0.6.0", &["0.5.2", "0.6.1"]) && check("1.0.0", &["0.9.0"]));
        assert!(!check("0.7.0", &["0.6.0", "0.5"]) && !check("0.5.0", &["0.6.0"]));
    }
}
