//! The functions that rewritten statements call (see [`quorate_proxy::sql::server`]), and the one that shows a tenant
//! its use.
//!
//! Tenants can call them too, so they check everything themselves.

use crate::context::Equipment;
use crate::errors::from_driver;
use crate::roles::{ROLE_LENDER, foreign_role};
use postgres_protocol::escape::{escape_identifier, escape_literal};
use quorate_model::SqlError;
use quorate_model::imports::{SUBSCRIBER, SUBSCRIPTION};
use quorate_model::slots::{PLUGINS, SLOTS_FILE};
use quorate_model::tenants::rights::{OFFERED_ROLES, OFFERED_SETTINGS};
use quorate_model::tenants::{FIRST_LISTED_OID, MOVED_PIDS_FILE};
use quorate_proxy::sql::server::{EXTENSION_FUNCTION, OFFERED_EXTENSIONS, ROLE_FUNCTION};
use tokio_postgres::Client;

/// The functions' comment. Another one has them replaced in every database.
const EDITION: &str = "Quorate, edition 4";

/// Installs what is missing in the client's database, and returns the extensions there.
pub async fn install(client: &Client, admin: &str, equipment: &Equipment) -> Result<Vec<String>, SqlError> {
    const STATE: &str = "SELECT current_setting('server_version_num')::int < 160000, \
        EXISTS (SELECT FROM pg_proc WHERE proname = 'quorate_extension' \
            AND pronamespace = 'information_schema'::regnamespace AND obj_description(oid, 'pg_proc') = $1), \
        ARRAY(SELECT extname::text FROM pg_extension WHERE extname <> 'plpgsql'), \
        EXISTS (SELECT FROM pg_db_role_setting s JOIN pg_database d ON d.oid = setdatabase, unnest(setconfig) setting \
            WHERE datname = current_database() AND setrole = 0 AND setting LIKE 'compute_query_id=%'), \
        current_database()::text";
    let Equipment { is_logical, is_importing, extensions } = equipment;
    let edition = format!("{EDITION} {is_logical} {is_importing} {}", extensions.join(","));
    let state = client.query_one(STATE, &[&edition]).await.map_err(from_driver)?;
    let (lends_roles, is_equipped, extensions): (bool, bool, Vec<String>) = (
        state.try_get(0).map_err(from_driver)?,
        state.try_get(1).map_err(from_driver)?,
        state.try_get(2).map_err(from_driver)?,
    );
    if !is_equipped {
        let mut sql = include_str!("helper_functions/extensions.sql").to_owned();
        sql += include_str!("helper_functions/usage.sql");
        if lends_roles {
            sql += include_str!("helper_functions/roles.sql");
        }
        sql += include_str!("helper_functions/slots.sql");
        sql += include_str!("helper_functions/import.sql");
        sql += include_str!("helper_functions/rights.sql");
        sql += include_str!("helper_functions/catalog.sql");
        // So that DROP OWNED does not take the rights away.
        sql += "DELETE FROM pg_shdepend WHERE classid = 'pg_parameter_acl'::regclass; ";
        sql += "DELETE FROM pg_shdepend WHERE deptype = 'a' AND classid = 'pg_proc'::regclass \
            AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database()) \
            AND objid IN (SELECT oid FROM pg_proc WHERE pronamespace = 'information_schema'::regnamespace)";
        let values = [
            ("{extension_function}", EXTENSION_FUNCTION.to_owned()),
            ("{role_function}", ROLE_FUNCTION.to_owned()),
            (
                "{offered}",
                [&OFFERED_EXTENSIONS.map(str::to_owned)[..], &equipment.extensions].concat().join(","),
            ),
            ("{offered_roles}", OFFERED_ROLES.join(",")),
            ("{offered_settings}", OFFERED_SETTINGS.join(",")),
            ("{first_listed}", FIRST_LISTED_OID.to_string()),
            ("{moved_pids_file}", MOVED_PIDS_FILE.to_owned()),
            ("{usage_file}", quorate_model::usage::USAGE_FILE.to_owned()),
            ("{slots_file}", SLOTS_FILE.to_owned()),
            ("{max_slots}", quorate_model::slots::MAX_SLOTS.to_string()),
            ("{plugins}", PLUGINS.join(",")),
            ("{is_logical}", is_logical.to_string()),
            ("{replication}", if *is_logical { "REPLICATION" } else { "NOREPLICATION" }.to_owned()),
            ("{is_importing}", is_importing.to_string()),
            ("{subscription}", SUBSCRIPTION.to_owned()),
            ("{subscriber}", SUBSCRIBER.to_owned()),
            ("{edition}", edition),
            ("{lender}", ROLE_LENDER.to_owned()),
            ("{foreign}", foreign_role(admin)),
            ("{admin_text}", escape_literal(admin)),
            ("{admin}", escape_identifier(admin)),
        ];
        client
            .batch_execute(&values.iter().fold(sql, |sql, (name, value)| sql.replace(name, value)))
            .await
            .map_err(from_driver)?;
    }
    if extensions.iter().any(|name| name == "pg_stat_statements")
        && !state.try_get::<_, bool>(3).map_err(from_driver)?
    {
        let database = escape_identifier(state.try_get(4).map_err(from_driver)?);
        client
            .batch_execute(&format!("ALTER DATABASE {database} SET compute_query_id = on"))
            .await
            .map_err(from_driver)?;
    }
    Ok(extensions)
}
