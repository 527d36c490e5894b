//! Shows a server's databases in `pg_database` of its database `postgres`, where tools look for them.
//!
//! Each is a row without a directory. Nobody connects to it: clients are routed by the map, and autovacuum visits only
//! databases that have statistics or an old `datfrozenxid`.

use crate::errors::{from_driver, from_json};
use crate::requests::is_in_service;
use quorate_model::tenants::SERVER_DATABASE;
use quorate_model::{DatabaseId, PartitionMap, ServerId, SqlError};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio_postgres::Client;

/// The database fact with a [`Description`] in JSON. Only servers with a database `postgres` have it.
pub const LISTED: &str = "tenant.listed";
/// The rows have this oid plus their database's id. Real databases are created before the counter gets far.
const FIRST_OID: u64 = 2_000_000_000;

/// Named as in `pg_database`.
#[derive(Serialize, Deserialize)]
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
}

impl Description {
    pub fn of(map: &PartitionMap, database: DatabaseId) -> Option<Description> {
        serde_json::from_str(map.database_fact(database, LISTED)?).ok()
    }
}

pub async fn describe(client: &Client, name: &str) -> Result<Option<Description>, SqlError> {
    const ROW: &str = "SELECT (jsonb_build_object('owner', pg_get_userbyid(datdba), 'datlocale', to_jsonb(d) -> 'daticulocale') \
        || to_jsonb(d))::text FROM pg_database d WHERE datname = $1";
    let Some(row) = client.query_opt(ROW, &[&name]).await.map_err(from_driver)? else { return Ok(None) };
    Ok(Some(serde_json::from_str(row.try_get(0).map_err(from_driver)?).map_err(from_json)?))
}

/// Returns a warning if somebody has changed a row, in the belief that it was the database.
pub async fn list(
    client: &Client,
    map: &PartitionMap,
    server: ServerId,
    admin: &str,
) -> Result<Option<SqlError>, SqlError> {
    let mut rows = Vec::new();
    for database in map.databases_of(server).filter(|d| is_in_service(d) && d.name != SERVER_DATABASE) {
        let mut row = Description::of(map, database.id)
            .map_or(Ok(json!({})), serde_json::to_value)
            .map_err(from_json)?;
        row["daticulocale"] = row["datlocale"].clone();
        (row["oid"], row["datname"]) = (json!(FIRST_OID + database.id.0 % FIRST_OID), json!(database.name));
        rows.push(row);
    }
    const VALUES: &str =
        "SELECT set_config('quorate.rows', $1, false), set_config('quorate.admin', $2, false)";
    client.execute(VALUES, &[&Value::Array(rows).to_string(), &admin]).await.map_err(from_driver)?;
    client
        .batch_execute(&include_str!("listing.sql").replace("{first_oid}", &FIRST_OID.to_string()))
        .await
        .map_err(from_driver)?;
    let touched: Option<String> = client
        .query_one("SELECT current_setting('quorate.touched', true)", &[])
        .await
        .map_err(from_driver)?
        .try_get(0)
        .map_err(from_driver)?;
    Ok(touched.filter(|names| !names.is_empty()).map(|names| {
        SqlError::warning(format!("a statement in a block or function had no effect on database {names}"))
            .hint("Send a statement about another database by itself.")
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_description() {
        quorate_recorded::records!("listed-database").json::<Description>("description").check();
    }
}
