//! The cluster as the admin port shows it, and what an upgrade concludes from that. Pure.
//!
//! It reads only columns that the previous release has too.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Running copies that must stay: a primary, and a secondary that acknowledges its commits.
const COPIES_THAT_STAY: usize = 2;
/// How long a database may take to wake before it counts as unhealthy.
const WAKE_GRACE: Duration = Duration::from_secs(30);

/// A row of a result. NULL and a missing column are empty.
#[derive(Clone, Debug, Default)]
pub struct ShownRow(pub BTreeMap<String, String>);

impl ShownRow {
    pub fn get(&self, column: &str) -> &str {
        self.0.get(column).map_or("", String::as_str)
    }

    pub fn node(&self) -> &str {
        self.get("node")
    }

    fn database(&self) -> String {
        format!("{}.{}", self.get("server"), self.get("database"))
    }

    /// Of a node. Its disks are shown only if it has answered just now.
    fn is_up(&self) -> bool {
        self.get("state") == "alive" && !self.get("disk").is_empty()
    }

    /// Whether this database sleeps, or is a copy of another region's.
    fn needs_no_primary(&self) -> bool {
        matches!(self.get("phase"), "asleep" | "following")
    }

    /// Whether this replica counts towards a quorum. A sleeping one is shown as asleep only if its node answers.
    fn counts(&self) -> bool {
        matches!(self.get("state"), "running" | "asleep") && self.get("role") != "learner"
    }
}

pub struct ShownCluster {
    nodes: Vec<ShownRow>,
    /// By name, each with its replicas. Those that are being created or dropped are left out.
    databases: BTreeMap<String, (ShownRow, Vec<ShownRow>)>,
}

impl ShownCluster {
    pub fn new(nodes: Vec<ShownRow>, databases: Vec<ShownRow>, replicas: Vec<ShownRow>) -> ShownCluster {
        let lasting =
            databases.into_iter().filter(|row| !matches!(row.get("phase"), "creating" | "dropping"));
        let mut databases: BTreeMap<_, _> = lasting.map(|row| (row.database(), (row, Vec::new()))).collect();
        for replica in replicas.into_iter().filter(|row| row.get("state") != "quarantined") {
            if let Some((_, replicas)) = databases.get_mut(&replica.database()) {
                replicas.push(replica);
            }
        }
        ShownCluster { nodes, databases }
    }

    /// Each database with a copy on the node: its name, its row, that copy, and how many count elsewhere.
    fn copies_on(&self, node: &str) -> impl Iterator<Item = (&str, &ShownRow, &ShownRow, usize)> {
        self.databases.iter().filter_map(move |(name, (database, replicas))| {
            let here = replicas.iter().find(|replica| replica.node() == node)?;
            let elsewhere = replicas.iter().filter(|replica| replica.node() != node && replica.counts());
            Some((name.as_str(), database, here, elsewhere.count()))
        })
    }

    /// Why the node is not healthy with this version.
    pub fn check_health(&self, node: &str, version: &str) -> Result<(), String> {
        match self.nodes.iter().find(|row| row.node() == node) {
            Some(row) if !row.is_up() => return Err(format!("{node} does not answer")),
            Some(row) if row.get("version") != version => {
                return Err(format!("{node} runs {}, not {version}", row.get("version")));
            }
            Some(_) => {}
            None => return Err(format!("{node} is no member any more")),
        }
        for (name, database, here, elsewhere) in self.copies_on(node) {
            // A move may be building a further copy here.
            if !here.counts() && elsewhere <= COPIES_THAT_STAY {
                return Err(format!("the {} of {name} on {node} is {}", here.get("role"), here.get("state")));
            }
            if database.get("open") != "true" && !database.needs_no_primary() {
                return Err(format!("{name} is not open"));
            }
        }
        Ok(())
    }

    /// Why a node may not be stopped to go back: it works for a database or a map that has nothing to spare.
    pub fn check_spare(&self, node: &str) -> Result<(), String> {
        let row = self.nodes.iter().find(|row| row.node() == node && row.is_up());
        let votes = row.is_some_and(|row| matches!(row.get("raft"), "leader" | "follower"));
        let holds = row.is_some() && self.copies_on(node).any(|(_, _, here, _)| here.counts());
        if votes || holds { self.check_stop(node) } else { Ok(()) }
    }

    /// Why the node may not stop, as far as can be told without `CAN STOP`.
    pub fn check_stop(&self, node: &str) -> Result<(), String> {
        let voters = self.nodes.iter().filter(|row| matches!(row.get("raft"), "leader" | "follower"));
        let staying = voters.clone().filter(|row| row.node() != node && row.is_up());
        if 2 * staying.count() <= voters.count() {
            return Err(format!("without {node} the cluster map has no majority"));
        }
        for (name, database, _, elsewhere) in self.copies_on(node) {
            if elsewhere < COPIES_THAT_STAY {
                return Err(format!(
                    "without {node}, {name} has fewer than {COPIES_THAT_STAY} running copies"
                ));
            }
            if database.get("phase") != "stable" && !database.needs_no_primary() {
                return Err(format!("{name} is {}", database.get("phase")));
            }
        }
        Ok(())
    }
}

#[derive(Default)]
pub struct RecentSleepers {
    last_seen_asleep: BTreeMap<String, Instant>,
    last_look: Option<Instant>,
}

impl RecentSleepers {
    /// Leaves out the databases that sleep or have just woken. Otherwise a cluster in which some database wakes every
    /// minute would never stay healthy for long enough.
    pub fn leave_out(&mut self, mut cluster: ShownCluster, now: Instant) -> ShownCluster {
        let asleep = cluster.databases.iter().filter(|(_, (database, _))| database.get("phase") == "asleep");
        self.last_seen_asleep.extend(asleep.map(|(name, _)| (name.clone(), now)));
        self.last_look = Some(now);
        let is_in_grace =
            |name: &str| self.last_seen_asleep.get(name).is_some_and(|at| now - *at <= WAKE_GRACE);
        cluster.databases.retain(|name, _| !is_in_grace(name));
        cluster
    }

    /// The databases that have woken by now are no longer left out.
    pub fn end_grace(&mut self) {
        self.last_seen_asleep.retain(|_, at| Some(*at) == self.last_look);
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// From `name=value,name=value`.
    pub fn row(text: &str) -> ShownRow {
        let pairs = text.split(',').filter_map(|pair| pair.split_once('='));
        ShownRow(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    /// Three voters with a copy each, and a fourth node. `n3` and its copy are changed as given.
    fn cluster(n3: &str, database: &str, copy: &str, more: &[&str]) -> ShownCluster {
        let node = |text: &str| row(&format!("state=alive,disk=ok,version=1,raft=follower,{text}"));
        let replica = |text: &str| row(&format!("server=s,database=d,role=secondary,state=running,{text}"));
        let (n3, copy) = (format!("node=n3,{n3}"), format!("node=n3,{copy}"));
        ShownCluster::new(
            ["node=n1", "node=n2", &n3, "node=n4,raft=learner"].map(node).into(),
            vec![row(&format!("server=s,database=d,phase=stable,open=true,{database}"))],
            ["node=n1,role=primary", "node=n2", &copy].iter().chain(more).map(|text| replica(text)).collect(),
        )
    }

    #[test]
    fn a_node_stops_only_if_the_map_and_its_databases_can_spare_it() {
        assert_eq!(cluster("", "", "", &[]).check_stop("n1"), Ok(()));
        for (shown, why) in [
            (cluster("disk=", "", "", &[]), "no majority"),
            (cluster("", "", "role=learner", &[]), "fewer than 2"),
            (cluster("", "", "state=starting", &[]), "fewer than 2"),
            (cluster("", "phase=joint", "", &[]), "s.d is joint"),
        ] {
            assert!(shown.check_stop("n1").unwrap_err().contains(why), "{why}");
        }
        assert_eq!(cluster("", "", "state=failed", &[]).check_stop("n4"), Ok(()));
    }

    #[test]
    fn a_node_is_healthy_once_its_copies_count_again() {
        assert_eq!(cluster("", "", "", &[]).check_health("n3", "1"), Ok(()));
        for (shown, why) in [
            (cluster("state=suspect", "", "", &[]), "does not answer"),
            (cluster("version=0", "", "", &[]), "runs 0"),
            (cluster("", "", "role=learner", &[]), "the learner of s.d"),
            (cluster("", "open=false", "", &[]), "not open"),
        ] {
            assert!(shown.check_health("n3", "1").unwrap_err().contains(why), "{why}");
        }
        assert_eq!(
            cluster("", "", "role=learner,state=building", &["node=n4"]).check_health("n3", "1"),
            Ok(())
        );
        assert_eq!(cluster("", "phase=creating", "state=absent", &[]).check_health("n3", "1"), Ok(()));
    }

    #[test]
    fn sleepers_and_copies_of_another_region_are_no_obstacle() {
        for (database, copy) in
            [("phase=asleep,open=false", "state=asleep"), ("phase=following,open=false", "")]
        {
            let shown = cluster("", database, copy, &[]);
            assert_eq!((shown.check_health("n3", "1"), shown.check_stop("n1")), (Ok(()), Ok(())));
            assert!(cluster("", database, "state=unreachable", &[]).check_stop("n1").is_err());
        }
    }

    #[test]
    fn a_wake_is_unhealthy_only_if_it_lasts() {
        let began = Instant::now();
        let mut sleepers = RecentSleepers::default();
        let mut is_healthy = |phase: &str, after: Duration| {
            let shown = cluster("", &format!("phase={phase},open=false"), "state=stopped", &[]);
            sleepers.leave_out(shown, began + after).check_health("n3", "1").is_ok()
        };
        assert!(!is_healthy("electing", Duration::ZERO));
        assert!(is_healthy("asleep", Duration::ZERO));
        assert!(is_healthy("electing", WAKE_GRACE));
        assert!(!is_healthy("waking", 2 * WAKE_GRACE));
    }

    #[test]
    fn the_end_of_a_watch_awaits_the_wakes_under_way_and_no_later_ones() {
        let is_healthy_at_end = |phases: [&str; 3]| {
            let began = Instant::now();
            let mut sleepers = RecentSleepers::default();
            let look = |sleepers: &mut RecentSleepers, index: usize| {
                let shown = cluster("", &format!("phase={},open=false", phases[index]), "state=stopped", &[]);
                let now = began + Duration::from_secs(index as u64);
                sleepers.leave_out(shown, now).check_health("n3", "1").is_ok()
            };
            assert!(look(&mut sleepers, 0) && look(&mut sleepers, 1));
            sleepers.end_grace();
            look(&mut sleepers, 2)
        };
        assert!(!is_healthy_at_end(["asleep", "waking", "waking"]));
        assert!(is_healthy_at_end(["asleep", "asleep", "waking"]));
        assert!(is_healthy_at_end(["asleep", "waking", "asleep"]));
    }

    #[test]
    fn a_node_that_is_needed_does_not_go_back() {
        let lost = cluster("state=down", "", "state=unreachable", &[]);
        assert!(lost.check_spare("n1").is_err());
        assert_eq!((lost.check_spare("n3"), lost.check_spare("n4")), (Ok(()), Ok(())));
    }
}
