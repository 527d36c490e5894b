//! A region as its admin port lists it.

use crate::AdminClient;
use crate::admin::AdminRow;
use crate::regions::whole_until;
use quorate_operator::OperatorStep;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

/// A listing asks other nodes, some of which may be down.
pub const LISTING_LIMIT: Duration = Duration::from_secs(30);

/// The operator ignores servers with this prefix, which have workloads and checks of their own.
pub const RESIDENT_PREFIX: &str = "resident";

/// A server and a database.
pub type FullName = (String, String);

#[derive(Clone, Debug, Default)]
pub struct RegionView {
    pub servers: BTreeMap<String, Option<ServerPairing>>,
    pub databases: BTreeMap<FullName, ListedDatabase>,
    /// With their ids, the latest first.
    pub dropped: Vec<(FullName, String)>,
    /// The same for the archives of dropped databases.
    pub dropped_archives: Vec<(FullName, String)>,
    /// The operations that run, as text.
    pub work: Vec<String>,
    tiers: BTreeSet<String>,
}

#[derive(Clone, Debug)]
pub struct ServerPairing {
    pub role: String,
    pub generation: u64,
    /// Whether its copies are being deleted.
    pub is_ending: bool,
}

impl ServerPairing {
    pub fn follows(&self) -> bool {
        self.role == "follower"
    }
}

#[derive(Clone, Debug, Default)]
pub struct ListedDatabase {
    pub phase: String,
    pub major: Option<u32>,
    /// `None` while it is being dropped.
    pub id: Option<String>,
    /// The state of its archive in `SHOW BACKUPS`.
    pub backups: String,
    /// `None` if only this region has it.
    pub copies: Option<ListedCopies>,
}

#[derive(Clone, Debug)]
pub struct ListedCopies {
    pub state: String,
    pub whole_until: Option<SystemTime>,
}

impl ListedDatabase {
    pub fn is_asleep(&self) -> bool {
        self.phase == "asleep"
    }

    pub fn whole_until(&self) -> Option<SystemTime> {
        self.copies.as_ref()?.whole_until
    }

    pub fn is_at_rest(&self) -> bool {
        matches!(self.phase.as_str(), "stable" | "following" | "asleep")
    }
}

pub fn full_name(server: &str, database: &str) -> FullName {
    (server.to_owned(), database.to_owned())
}

/// Nothing is expected of the databases that Quorate makes for itself, at a login or for an upgrade.
pub fn is_drawn((_, database): &FullName) -> bool {
    database != "postgres" && !database.starts_with("upgrade-")
}

fn is_of_resident(row: &AdminRow) -> bool {
    ["server", "database"]
        .iter()
        .any(|column| row.text(column).is_ok_and(|name| name.starts_with(RESIDENT_PREFIX)))
}

fn name_in(row: &AdminRow) -> anyhow::Result<FullName> {
    Ok((row.text("server")?, row.text("database")?))
}

impl RegionView {
    pub async fn read(admin: &AdminClient) -> anyhow::Result<RegionView> {
        let show = async |what: &str| {
            let mut rows = admin.rows_within(&format!("SHOW {what}"), LISTING_LIMIT).await?;
            rows.retain(|row| !is_of_resident(row));
            anyhow::Ok(rows)
        };
        let mut view = RegionView::default();
        // First, so that the other listings have the result of every operation that is not listed.
        for row in show("OPERATIONS ALL").await? {
            let kind = row.text("kind")?;
            if matches!(row.text("state")?.as_str(), "running" | "cancelling") && kind != "maintain backups" {
                view.work.push(format!("{kind} {}: {}", row.text("database")?, row.text("step")?));
            }
        }
        for row in show("SERVERS").await? {
            view.servers.insert(row.text("server")?, None);
        }
        for row in show("TIERS").await? {
            view.tiers.insert(format!("{:?}", row.0));
        }
        for row in show("DATABASES").await? {
            let phase = row.text("phase")?;
            let major = row.number("postgres")?;
            let listed = ListedDatabase { phase, major, ..ListedDatabase::default() };
            view.databases.insert(name_in(&row)?, listed);
        }
        for row in show("DROPPED").await? {
            view.dropped.push((name_in(&row)?, row.text("id")?));
        }
        show("BACKUPS").await?.iter().try_for_each(|row| view.add_archive(row))?;
        show("GEO").await?.iter().try_for_each(|row| view.add_copies(row))?;
        Ok(view)
    }

    fn add_archive(&mut self, row: &AdminRow) -> anyhow::Result<()> {
        let name = name_in(row)?;
        let id = row.text("id")?;
        let state = row.text("state")?;
        match (state.as_str(), self.databases.get_mut(&name)) {
            ("dropped", _) => self.dropped_archives.insert(0, (name, id)),
            ("ended" | "purged", _) | (_, None) => {}
            (_, Some(listed)) => (listed.id, listed.backups) = (Some(id), state),
        }
        Ok(())
    }

    fn add_copies(&mut self, row: &AdminRow) -> anyhow::Result<()> {
        let name = name_in(row)?;
        let state = row.text("state")?;
        let is_ending = state == "ending" || self.pairing(&name.0).is_some_and(|known| known.is_ending);
        let generation = row.number("generation")?.unwrap_or(0);
        self.servers
            .insert(name.0.clone(), Some(ServerPairing { role: row.text("role")?, generation, is_ending }));
        if let Some(listed) = self.databases.get_mut(&name).filter(|_| state != "off" && state != "kept") {
            listed.copies = Some(ListedCopies { state, whole_until: whole_until(row) });
        }
        Ok(())
    }

    pub fn pairing(&self, server: &str) -> Option<&ServerPairing> {
        self.servers.get(server)?.as_ref()
    }

    pub fn follows(&self, server: &str) -> bool {
        self.pairing(server).is_some_and(ServerPairing::follows)
    }

    /// Whether the region waits for the other's word before it serves the server.
    pub fn is_closed(&self, server: &str) -> bool {
        self.pairing(server).is_some_and(|pairing| pairing.role == "closed")
    }

    pub fn id_of(&self, name: &FullName) -> Option<&String> {
        self.databases.get(name)?.id.as_ref()
    }

    /// `None` for a copy.
    pub fn served_id(&self, name: &FullName) -> Option<&String> {
        self.id_of(name).filter(|_| self.databases[name].phase != "following")
    }

    /// The databases that are no copies, with their ids.
    pub fn served(&self) -> impl Iterator<Item = (&FullName, &String)> {
        self.databases.keys().filter_map(|name| Some((name, self.served_id(name)?)))
    }

    /// The names of a server's databases that both regions have.
    pub fn copied_names(&self, server: &str) -> BTreeSet<&FullName> {
        let copied = self.databases.iter().filter(|(name, of)| name.0 == server && of.copies.is_some());
        copied.map(|(name, _)| name).collect()
    }

    /// What a refused statement must leave as it is.
    pub fn catalog(&self) -> BTreeSet<String> {
        let servers = self.servers.iter().map(|server| format!("server {server:?}"));
        let databases = self.databases.iter().filter(|(name, _)| is_drawn(name));
        let databases =
            databases.map(|(name, of)| format!("{name:?} {:?}, copied: {}", of.id, of.copies.is_some()));
        let dropped = self.dropped.iter().map(|kept| format!("dropped {kept:?}"));
        servers.chain(databases).chain(dropped).chain(self.tiers.iter().cloned()).collect()
    }

    /// The life-cycle state of the step's database: its existence, its home and its activity.
    pub fn state_for(&self, step: &OperatorStep) -> String {
        let name = full_name(&step.server, &step.name);
        let Some(listed) = self.databases.get(&name).filter(|_| step.uses_database()) else {
            return match self.dropped.iter().any(|(dropped, _)| *dropped == name) {
                _ if !step.uses_database() => String::new(),
                true => "dropped".to_owned(),
                false => "unknown".to_owned(),
            };
        };
        let home = match (&listed.copies, self.pairing(&step.server).map(|of| of.role.as_str())) {
            (None, Some("follower")) => "local",
            (None, _) | (_, None) => "alone",
            (Some(_), Some("follower")) => "following",
            (Some(_), Some("owner")) => "owned",
            (Some(_), Some(role)) => role,
        };
        match listed.phase.as_str() {
            phase @ ("creating" | "dropping") => format!("{phase} {home}"),
            phase @ ("asleep" | "waking") => format!("live {home} {phase}"),
            _ => format!("live {home} awake"),
        }
    }
}
