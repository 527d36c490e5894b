//! Shows a server's other databases in `pg_database` of each, where tools look for them.
//!
//! Each is a row without a directory. Nobody connects to it, since clients are routed by the map. Outside the database
//! `postgres` it is marked invalid, so that vacuum ignores it, also after a restore without Quorate.
//!
//! A function can change such a row, in the belief that it is the database. The row's label says what the daemon wrote,
//! and what differs from that is passed on.

mod properties;

use crate::context::Tenancy;
use crate::errors::{from_driver, from_json};
use crate::requests::{PATIENCE, TenancyRequest};
use properties::{Properties, RowState};
use quorate_model::facts::FactKey;
use quorate_model::facts::travel::with_rule;
use quorate_model::tenants::{FIRST_LISTED_OID, REFUSES_LOGINS, SERVER_DATABASE, unlist};
use quorate_model::{Command, Database, DatabaseId, PartitionMap, SqlError, TenantCommand};
use quorate_proxy::sql::server::DatabaseStatement;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use tokio::time::Instant;
use tokio_postgres::Client;

/// The database fact with a [`Description`] in JSON. Only a database whose server has others needs it.
pub const LISTED: &str = with_rule("tenant.listed");
/// Likewise its size in bytes, rounded so that it rarely changes.
pub const SIZE: FactKey<u64> = FactKey::for_database("tenant.size");
/// Half of what a database's facts may take.
const MAX_DESCRIPTION_BYTES: usize = 8 * 1024;
/// The `datconnlimit` of an invalid database.
const INVALID: i32 = -2;
/// A [`RowState`] of the row `d`.
const ROW_STATE: &str = include_str!("listing/row_state.sql");

/// Named as in `pg_database`.
#[derive(Clone, Serialize, Deserialize)]
pub struct Description {
    owner: String,
    encoding: i32,
    pub datcollate: String,
    pub datctype: String,
    pub datlocprovider: String,
    /// Called `daticulocale` before 17.
    datlocale: Option<String>,
    daticurules: Option<String>,
    pub datistemplate: bool,
    datconnlimit: i32,
    /// With the names of roles. Since 0.9.
    #[serde(default)]
    properties: Option<Properties>,
}

impl Description {
    pub fn of(map: &PartitionMap, database: DatabaseId) -> Option<Description> {
        serde_json::from_str(map.database_fact(database, LISTED)?).ok()
    }

    /// Without the properties that do not fit.
    pub fn as_fact(&self) -> serde_json::Result<String> {
        let mut kept = self.clone();
        loop {
            let text = serde_json::to_string(&kept)?;
            if text.len() <= MAX_DESCRIPTION_BYTES
                || !kept.properties.as_mut().is_some_and(Properties::shrink)
            {
                return Ok(text);
            }
        }
    }
}

async fn json_of<T: DeserializeOwned>(
    client: &Client,
    query: &str,
    name: &str,
) -> Result<Option<T>, SqlError> {
    let Some(row) = client.query_opt(query, &[&name]).await.map_err(from_driver)? else { return Ok(None) };
    serde_json::from_str(row.try_get(0).map_err(from_driver)?).map_err(from_json)
}

/// By their oids. 0 is PUBLIC.
async fn role_names(client: &Client) -> Result<BTreeMap<String, String>, SqlError> {
    const NAMES: &str =
        "SELECT (jsonb_object_agg(oid, rolname) || jsonb_build_object('0', $1::text))::text FROM pg_roles";
    Ok(json_of(client, NAMES, "").await?.unwrap_or_default())
}

pub async fn describe(client: &Client, name: &str) -> Result<Option<Description>, SqlError> {
    let query = format!(
        "SELECT (jsonb_build_object('owner', pg_get_userbyid(datdba), 'datlocale', to_jsonb(d) -> 'daticulocale', \
         'properties', {ROW_STATE} -> 'properties') || to_jsonb(d))::text \
         FROM pg_database d WHERE datname = $1 AND oid < {FIRST_LISTED_OID}"
    );
    let Some(described) = json_of::<Description>(client, &query, name).await? else { return Ok(None) };
    let names = role_names(client).await?;
    Ok(Some(Description {
        properties: described.properties.map(|by_oid| by_oid.with_roles(&names)),
        ..described
    }))
}

/// `None` if the files are too many, or the disk too slow, for a sync to wait.
pub async fn size(client: &Client, name: &str) -> Result<Option<u64>, SqlError> {
    client.batch_execute("BEGIN; SET LOCAL statement_timeout = '2s'").await.map_err(from_driver)?;
    let bytes = json_of::<u64>(client, "SELECT pg_database_size($1::name)::text", name).await;
    client.batch_execute("ROLLBACK").await.map_err(from_driver)?;
    Ok(bytes.ok().flatten().map(|bytes| {
        let unit = 10u64.pow(bytes.max(10).ilog10() - 1);
        bytes / unit * unit
    }))
}

#[derive(Deserialize)]
struct ListedRow {
    oid: u64,
    /// Its `datfrozenxid` would soon call for a vacuum.
    is_old: bool,
    state: RowState,
    /// `None` if release 0.8 has written it.
    label: Option<Label>,
}

#[derive(Deserialize)]
struct Label {
    wanted: Value,
    written: RowState,
}

/// Returns a warning for each change of a row that has not reached its database.
pub async fn list(
    tenancy: &Tenancy,
    client: &Client,
    own: &Database,
    admin: &str,
) -> Result<Vec<SqlError>, SqlError> {
    // What a tenant commits meanwhile is either left to the next sync, or makes this one fail.
    client.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ").await.map_err(from_driver)?;
    let query = format!(
        "SELECT jsonb_agg(jsonb_build_object('oid', oid::int8, 'state', {ROW_STATE}, \
         'is_old', greatest(age(datfrozenxid), mxid_age(datminmxid)) > 10000000, \
         'label', (SELECT label::jsonb FROM pg_shseclabel WHERE (objoid, classoid, provider) = (d.oid, d.tableoid, $1))))::text \
         FROM pg_database d WHERE oid >= {FIRST_LISTED_OID} HAVING count(*) > 0"
    );
    let rows: Vec<ListedRow> = json_of(client, &query, "quorate").await?.unwrap_or_default();
    let (map, mut warnings, mut outdated) = (tenancy.map(), Vec::new(), vec!["0".to_owned()]);
    let others = Vec::from_iter(
        map.databases_of(own.server)
            .filter(|other| other.is_in_service() && other.id != own.id && other.name != SERVER_DATABASE),
    );
    let names =
        if rows.is_empty() && others.is_empty() { BTreeMap::new() } else { role_names(client).await? };
    let oids = BTreeMap::from_iter(names.iter().map(|(oid, name)| (name.clone(), oid.clone())));
    let mut wanted = BTreeMap::new();
    for other in &others {
        let oid = FIRST_LISTED_OID + other.id.0 % FIRST_LISTED_OID;
        let mut row = wanted_row(&map, other, &oids, admin).map_err(from_json)?;
        row["oid"] = json!(oid);
        if own.name != SERVER_DATABASE {
            row["datconnlimit"] = json!(INVALID);
        }
        wanted.insert(oid, (other.id, row));
    }
    for ListedRow { oid, is_old, state, label } in rows {
        let now = wanted.get(&oid);
        let changes =
            label.as_ref().map(|label| state.changes_since(&label.written, &names)).unwrap_or_default();
        let mut is_passed_on = true;
        for (statement, (database, _)) in changes.iter().filter_map(|statement| Some((statement, now?))) {
            let Err(error) = pass_on(tenancy, *database, admin, statement).await else { continue };
            is_passed_on = ![SqlError::UNAVAILABLE, SqlError::UNKNOWN_OUTCOME].contains(&&*error.code);
            let effect = if is_passed_on { "had no effect on" } else { "has not yet reached" };
            let warning = SqlError::warning(format!(
                "a statement in a block or function {effect} database {}",
                state.name
            ));
            warnings.push(warning.detail(error.message));
            if !is_passed_on {
                break;
            }
        }
        let is_current =
            label.zip(now).is_some_and(|(label, (_, row))| label.wanted == *row && label.written == state);
        if (is_current || !is_passed_on) && !is_old {
            wanted.remove(&oid);
        } else {
            outdated.push(oid.to_string());
        }
    }
    if outdated.len() > 1 || !wanted.is_empty() {
        let rows = Value::from_iter(wanted.into_values().map(|(_, row)| row)).to_string();
        client.execute("SELECT set_config('quorate.rows', $1, true)", &[&rows]).await.map_err(from_driver)?;
        let write = include_str!("listing/write.sql").replace("{row_state}", ROW_STATE);
        let sql = format!("{}; {write}", unlist(&format!("oid IN ({})", outdated.join(", "))));
        client.batch_execute(&sql).await.map_err(from_driver)?;
    }
    // Monitors visit every database that is no template.
    const END: &str =
        "UPDATE pg_database SET datistemplate = true WHERE datname = 'quorate' AND NOT datistemplate; COMMIT";
    client.batch_execute(END).await.map_err(from_driver)?;
    Ok(warnings)
}

/// Changes with whatever [`list`] takes from the map.
pub fn digest(map: &PartitionMap, own: &Database) -> u64 {
    let mut hasher = DefaultHasher::new();
    for other in map.databases_of(own.server).filter(|other| other.id != own.id) {
        (other.id, &other.name, other.is_in_service(), map.has_flag(other.id, &REFUSES_LOGINS))
            .hash(&mut hasher);
        (map.database_fact(other.id, LISTED), map.database_value(other.id, &SIZE)).hash(&mut hasher);
    }
    hasher.finish()
}

/// The columns of `pg_database`, and what else write.sql takes. `oids`: of this instance's roles, by name.
fn wanted_row(
    map: &PartitionMap,
    database: &Database,
    oids: &BTreeMap<String, String>,
    admin: &str,
) -> serde_json::Result<Value> {
    let described = Description::of(map, database.id);
    let owner = described.as_ref().and_then(|described| oids.get(&described.owner)).or(oids.get(admin));
    let by_oid =
        |of: Description| Description { properties: of.properties.map(|all| all.with_roles(oids)), ..of };
    let mut row = described.map(by_oid).map_or(Ok(json!({})), serde_json::to_value)?;
    (row["daticulocale"], row["datdba"]) = (row["datlocale"].clone(), json!(owner));
    (row["datname"], row["size"]) =
        (json!(database.name), json!(SIZE.of(map.database_facts.get(&database.id))));
    row["datallowconn"] = json!(!map.has_flag(database.id, &REFUSES_LOGINS));
    Ok(row)
}

/// PostgreSQL has checked the privileges at the row. The caller holds its own database's lock, so no sync is awaited.
async fn pass_on(
    tenancy: &Tenancy,
    database: DatabaseId,
    admin: &str,
    statement: &str,
) -> Result<(), SqlError> {
    crate::forwarding::check_not_importing(&tenancy.map(), database)?;
    let request = match DatabaseStatement::parse(statement) {
        Ok(DatabaseStatement::Owner { to: Some(role), .. }) => TenancyRequest::SetOwner { role },
        Ok(DatabaseStatement::AllowConnections { allows, .. }) => {
            return allow_logins(tenancy, database, allows).await;
        }
        Ok(DatabaseStatement::Rename { to: name, .. }) => {
            return tenancy
                .propose(Command::Tenant(TenantCommand::Rename { database, name }))
                .await
                .map(drop);
        }
        _ => TenancyRequest::Run { user: admin.to_owned(), statement: statement.to_owned() },
    };
    tenancy.ask(database, &request, Instant::now() + PATIENCE / 2).await.map(drop)
}

pub async fn allow_logins(tenancy: &Tenancy, database: DatabaseId, allows: bool) -> Result<(), SqlError> {
    let facts = [REFUSES_LOGINS.entry(!allows)].into();
    tenancy.propose(Command::SetDatabaseFacts { database, facts }).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_description() {
        quorate_recorded::records!("listed-database").json::<Description>("description").check();
    }
}
