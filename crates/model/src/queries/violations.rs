//! The rules that names and limits in the map keep.
//!
//! No statement adds a violation, and none is refused for an old one. A violation comes from the other region's news,
//! or from a release before 0.10. It shows in the status of both regions, and blocks a planned switch.

use crate::objective::TIER;
use crate::{Database, PartitionMap, Server, ServerId};
use std::fmt;

/// How many violations of one server a region reports to the other.
pub(crate) const MAX_REPORTED: usize = 3;
pub(crate) const MAX_REPORT_CHARS: usize = 500;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MapViolation {
    pub server: String,
    /// `None` if it is the server's.
    pub database: Option<String>,
    pub kind: ViolationKind,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ViolationKind {
    MissingTier {
        tier: String,
    },
    ContradictoryLimits {
        reason: String,
    },
    /// The other region has a different database of that name.
    NameInBothRegions {
        region: String,
    },
    /// A copy could not take its name, and release 0.9 opened it all the same.
    InterimName,
    /// The other region has a violation, which it describes.
    Reported {
        region: String,
        text: String,
    },
}

impl MapViolation {
    /// `server` or `server.database`
    pub fn subject(&self) -> String {
        match &self.database {
            Some(database) => format!("{}.{database}", self.server),
            None => self.server.clone(),
        }
    }
}

impl fmt::Display for MapViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let subject = self.subject();
        match &self.kind {
            ViolationKind::MissingTier { tier } => {
                write!(f, "{subject} has the tier {tier}, which does not exist")
            }
            ViolationKind::ContradictoryLimits { reason } => write!(f, "{subject}: {reason}"),
            ViolationKind::NameInBothRegions { region } => {
                write!(f, "{subject} is one database here and another in {region}")
            }
            ViolationKind::InterimName => write!(f, "{subject} has an interim name"),
            ViolationKind::Reported { region, text } => write!(f, "in {region}, {text}"),
        }
    }
}

impl PartitionMap {
    pub fn violations(&self) -> Vec<MapViolation> {
        self.violations_among(
            &Vec::from_iter(self.servers.values()),
            &Vec::from_iter(self.databases.values()),
        )
    }

    pub fn violations_of(&self, server: ServerId) -> Vec<MapViolation> {
        let servers = Vec::from_iter(self.servers.get(&server));
        self.violations_among(&servers, &Vec::from_iter(self.databases_of(server)))
    }

    /// For the other region, which finds the violations of names by itself.
    pub(crate) fn violations_to_report(&self, server: &Server, databases: &[&Database]) -> Vec<String> {
        self.limit_violations(&[server], databases)
            .iter()
            .take(MAX_REPORTED)
            .map(ToString::to_string)
            .collect()
    }

    fn violations_among(&self, servers: &[&Server], databases: &[&Database]) -> Vec<MapViolation> {
        let mut all = self.limit_violations(servers, databases);
        for database in databases {
            all.extend(self.name_violation(database).and_then(|kind| self.violation_by(database, kind)));
        }
        for (server, geo) in servers.iter().filter_map(|server| Some((server, self.geo(server.id)?))) {
            let reported =
                |text: &String| ViolationKind::Reported { region: geo.region.clone(), text: text.clone() };
            all.extend(geo.reported_violations.iter().map(|text| server.violation(reported(text))));
        }
        all
    }

    /// Missing tiers come first.
    pub(crate) fn limit_violations(&self, servers: &[&Server], databases: &[&Database]) -> Vec<MapViolation> {
        let missing = |tier: Option<&String>| {
            let tier = tier.filter(|tier| self.tier(tier).is_none())?.clone();
            Some(ViolationKind::MissingTier { tier })
        };
        let contradictory = |reason| ViolationKind::ContradictoryLimits { reason };
        let mut all = Vec::new();
        for server in servers {
            let Some(own) = self.objectives.servers.get(&server.id) else { continue };
            let contradiction = self.server_objective(server.id).contradiction().map(contradictory);
            all.extend(
                missing(own.get(TIER)).into_iter().chain(contradiction).map(|kind| server.violation(kind)),
            );
        }
        for database in databases {
            let is_own = |reason: &String| {
                self.server_objective(database.server).contradiction().as_ref() != Some(reason)
            };
            let contradiction = self.objective(database).contradiction().filter(is_own).map(contradictory);
            let kinds = missing(self.own_objective(database).get(TIER)).into_iter().chain(contradiction);
            all.extend(kinds.filter_map(|kind| self.violation_by(database, kind)));
        }
        all.sort_by_key(|violation| !matches!(violation.kind, ViolationKind::MissingTier { .. }));
        all
    }

    fn name_violation(&self, database: &Database) -> Option<ViolationKind> {
        if !database.is_served_here() {
            return None;
        }
        if self.lasting_name(database).contains('$') {
            return Some(ViolationKind::InterimName);
        }
        let region = self.region_with_name(database.server, &database.name)?.to_owned();
        Some(ViolationKind::NameInBothRegions { region })
    }

    /// The other region, if the name is taken there and no copy here has it.
    pub(crate) fn region_with_name(&self, server: ServerId, name: &str) -> Option<&str> {
        let geo = self.geo(server)?;
        (geo.awaited.contains(name) || geo.elsewhere.contains_key(name)).then_some(&geo.region)
    }

    fn violation_by(&self, database: &Database, kind: ViolationKind) -> Option<MapViolation> {
        let of_server = self.servers.get(&database.server)?.violation(kind);
        Some(MapViolation { database: Some(self.lasting_name(database).to_owned()), ..of_server })
    }
}

impl Server {
    fn violation(&self, kind: ViolationKind) -> MapViolation {
        MapViolation { server: self.name.clone(), database: None, kind }
    }
}
