//! `SHOW DROPPED`, `UNDROP DATABASE` and `PURGE DATABASE`.

use super::{StatementSpec, lookup};
use crate::admin::error::AdminError;
use crate::admin::language::cursor::{DatabaseName, TokenCursor};
use crate::admin::result::{Column, StatementResult, text};
use crate::admin::statement::{AdminStatement, StatementContext};
use crate::admin::timestamp::iso8601;
use quorate_fleet::{FleetSetting, FleetSettings};
use quorate_model::tenants::{DroppedDatabase, IS_NEW};
use quorate_model::{Command, DatabaseId, PartitionMap, TenantCommand};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

pub const SHOW: StatementSpec = StatementSpec {
    words: &["SHOW", "DROPPED"],
    syntax: "SHOW DROPPED",
    help: "lists the dropped databases whose data is kept, the latest first",
    example: "SHOW DROPPED",
    parse: |_| Ok(Arc::new(ShowDropped)),
};

pub const UNDROP: StatementSpec = StatementSpec {
    words: &["UNDROP", "DATABASE"],
    syntax: "UNDROP DATABASE s.d [ID d7] [AS name]",
    help: "brings the last dropped database of that name back, or the one with that id, and waits until it takes logins",
    example: "UNDROP DATABASE shop.app AS app_before",
    parse: |cursor| {
        let choice = DroppedChoice::read(cursor)?;
        let name = if cursor.accept("AS") {
            cursor.name("a name without its server")?
        } else {
            choice.name.database.clone()
        };
        Ok(Arc::new(UndropDatabase { choice, name }))
    },
};

pub const PURGE: StatementSpec = StatementSpec {
    words: &["PURGE", "DATABASE"],
    syntax: "PURGE DATABASE s.d [ID d7]",
    help: "deletes the data of all dropped databases of that name, or of the one with that id",
    example: "PURGE DATABASE shop.app",
    parse: |cursor| Ok(Arc::new(PurgeDatabase(DroppedChoice::read(cursor)?))),
};

const COLUMNS: &[Column] = &[
    text("server", "The logical server."),
    text("database", "Its name when it was dropped."),
    text("id", "Tells those of one name apart."),
    text("dropped", "When it was dropped."),
    text("by", "The tenant's role, or the operator."),
    text("until", "When it is purged, unless a disk needs the room before."),
    text("nodes", "The nodes that hold its data."),
];

/// How long `UNDROP` waits for the drop to end, and then for the database.
const PATIENCE: Duration = Duration::from_secs(30);
/// Databases that a notice names.
const MAX_NAMED: usize = 10;

/// `None` if none is meant.
pub fn names(map: &PartitionMap, is_meant: impl Fn(&DroppedDatabase) -> bool) -> Option<String> {
    let all = Vec::from_iter(map.tenants.dropped_by_age().into_iter().filter(|kept| is_meant(kept)));
    let more = (all.len() > MAX_NAMED).then(|| format!("{} more", all.len() - MAX_NAMED));
    let names = all.iter().take(MAX_NAMED).map(|kept| map.full_name(&kept.record)).chain(more);
    (!all.is_empty()).then(|| Vec::from_iter(names).join(", "))
}

#[derive(Debug)]
struct DroppedChoice {
    name: DatabaseName,
    id: Option<String>,
}

impl DroppedChoice {
    fn read(cursor: &mut TokenCursor<'_>) -> Result<DroppedChoice, AdminError> {
        let name = cursor.database()?;
        let id = if cursor.accept("ID") {
            Some(cursor.name("an id from SHOW DROPPED, such as d7")?)
        } else {
            None
        };
        Ok(DroppedChoice { name, id })
    }

    /// At least one, the latest first.
    fn find(&self, map: &PartitionMap) -> Result<Vec<DatabaseId>, AdminError> {
        lookup::server(map, &self.name.server)?;
        let records = map.tenants.dropped_by_age().into_iter().map(|kept| &kept.record);
        let named =
            records.filter(|record| map.full_name(record) == self.name.to_string()).map(|record| record.id);
        let found = Vec::from_iter(
            named.filter(|id| self.id.as_ref().is_none_or(|wanted| *wanted == id.to_string())),
        );
        if found.is_empty() {
            let id = self.id.as_ref().map(|id| format!(" with the id {id}")).unwrap_or_default();
            return Err(AdminError::new(
                "3D000",
                format!("no dropped database \"{}\"{id} is kept", self.name),
            )
            .with_hint("SHOW DROPPED lists those that are."));
        }
        Ok(found)
    }
}

#[derive(Debug)]
struct ShowDropped;

#[async_trait::async_trait]
impl AdminStatement for ShowDropped {
    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, AdminError> {
        let map = session.fresh_map().await;
        let keep_ms = u64::from(FleetSettings::of(&map)[FleetSetting::KeepDropped]) * 1_000;
        let row = |DroppedDatabase { record, at_ms, by, .. }: &DroppedDatabase| {
            let server =
                map.servers.get(&record.server).map(|server| server.name.clone()).unwrap_or_default();
            let nodes =
                Vec::from_iter(record.replicas.values().map(|replica| map.name_of(replica.node))).join(",");
            let (name, id) = (record.name.clone(), record.id.to_string());
            [server, name, id, iso8601(*at_ms), by.clone(), iso8601(at_ms + keep_ms), nodes]
                .map(Into::into)
                .into()
        };
        let rows = map.tenants.dropped_by_age().into_iter().map(row).collect();
        Ok(StatementResult::Rows { tag: "SHOW", columns: COLUMNS, rows })
    }
}

#[derive(Debug)]
struct UndropDatabase {
    choice: DroppedChoice,
    name: String,
}

#[async_trait::async_trait]
impl AdminStatement for UndropDatabase {
    fn columns(&self) -> &'static [Column] {
        &[]
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, AdminError> {
        let database = self.choice.find(&*session.current_map().await?)?[0];
        let mut watch = session.context.map_watch();
        // The map refuses it while the drop runs.
        let _ = timeout(PATIENCE, watch.wait_for(|map| !map.databases.contains_key(&database))).await.is_ok();
        let (name, coordinator, now_ms) =
            (self.name.clone(), session.context.node(), session.context.now_ms());
        let command = Command::Tenant(TenantCommand::Undrop { database, name, coordinator, now_ms });
        let what = format!("undrop database {}", self.choice.name);
        session.propose(&what, command).await.map_err(|error| match error.code {
            "42P04" => error.with_hint("Choose another name with AS."),
            _ => error,
        })?;
        session.fresh_map().await;
        let is_back = |map: &Arc<PartitionMap>| {
            map.databases.contains_key(&database) && map.database_fact(database, IS_NEW).is_none()
        };
        if timeout(PATIENCE, watch.wait_for(is_back)).await.is_err() {
            let name = format!("{}.{}", self.choice.name.server, self.name);
            session
                .warn(format!(
                    "{name} is back but not open yet; EXPLAIN FAILOVER {name} tells what it waits for"
                ))
                .await;
        }
        Ok(StatementResult::Done("UNDROP DATABASE"))
    }
}

#[derive(Debug)]
struct PurgeDatabase(DroppedChoice);

#[async_trait::async_trait]
impl AdminStatement for PurgeDatabase {
    fn columns(&self) -> &'static [Column] {
        &[]
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, AdminError> {
        let command = TenantCommand::Purge(self.0.find(&*session.current_map().await?)?);
        session.propose(&format!("purge database {}", self.0.name), Command::Tenant(command)).await?;
        Ok(StatementResult::Done("PURGE DATABASE"))
    }
}
