//! The functions that rewritten statements call (see [`quorate_proxy::sql::server`]), and those that show a tenant
//! its use and its history.
//!
//! Tenants can call them too, so they check everything themselves.

use crate::context::Equipment;
use crate::errors::from_driver;
use crate::import_password::{HANDOVER_FILE, PASSWORD_FILE};
use crate::roles::{ROLE_LENDER, foreign_role};
use quorate_model::SqlError;
use quorate_model::imports::{SUBSCRIBER, SUBSCRIPTION};
use quorate_model::slots::{PLUGINS, SLOTS_FILE};
use quorate_model::tenants::rights::{OFFERED_ROLES, OFFERED_SETTINGS};
use quorate_model::tenants::{FIRST_LISTED_OID, MOVED_PIDS_FILE};
use quorate_proxy::sql::quote::{identifier, literal};
use quorate_proxy::sql::server::{EXTENSION_FUNCTION, OFFERED_EXTENSIONS, ROLE_FUNCTION};
use tokio_postgres::Client;

/// In the subscription's URL, what follows is the relay's.
pub const OWN_PART: &str = "&fallback_application_name=relayed";
/// In the directory of the instance's socket: the answer to a call of `quorate_history()`.
pub const HISTORY_FILE: &str = "quorate_history";
/// Raise it after any change of the functions, to have them replaced in every database. It stands in the source of
/// [`EXTENSION_FUNCTION`], so it is gone if an earlier release has installed its own functions since.
const EDITION: &str = "Quorate, edition 8";
/// The edition of `grants.sql`, in that function's comment. Release 0.9 expects exactly this text there, so a primary of
/// that release leaves the corrected functions in place.
const GRANTS_EDITION: &str = "Quorate, edition 4 true";

/// What a database has installed. The texts are empty if it has no functions.
pub struct InstalledHelpers {
    source: String,
    comment: String,
    lends_roles: bool,
    is_standby: bool,
}

impl InstalledHelpers {
    pub async fn read(client: &Client) -> Result<InstalledHelpers, SqlError> {
        const STATE: &str = "SELECT coalesce(prosrc, ''), coalesce(obj_description(oid, 'pg_proc'), ''), \
                current_setting('server_version_num')::int < 160000, pg_is_in_recovery() \
            FROM (SELECT) one LEFT JOIN pg_proc \
                ON proname = 'quorate_extension' AND pronamespace = 'information_schema'::regnamespace";
        let row = client.query_typed_one(STATE, &[]).await.map_err(from_driver)?;
        Ok(InstalledHelpers {
            source: row.try_get(0).map_err(from_driver)?,
            comment: row.try_get(1).map_err(from_driver)?,
            lends_roles: row.try_get(2).map_err(from_driver)?,
            is_standby: row.try_get(3).map_err(from_driver)?,
        })
    }

    pub fn is_empty(&self) -> bool {
        self.source.is_empty()
    }

    /// Whether a primary has no functions yet, or those of another release.
    pub fn are_due(&self) -> bool {
        !self.is_standby && !self.source.contains(&format!("-- {EDITION} "))
    }

    /// Replaces the functions, unless they are current. A role that a tenant keeps locked does not prevent that.
    pub async fn update(&self, client: &Client, admin: &str, equipment: &Equipment) -> Result<(), SqlError> {
        if self.source.contains(&format!("-- {}\n", label(EDITION, equipment))) {
            return Ok(());
        }
        let scripts = [
            // The database's defaults must not make a definition fail.
            "SET LOCAL plpgsql.extra_errors = 'none';",
            include_str!("helper_functions/collation.sql"),
            include_str!("helper_functions/extensions.sql"),
            include_str!("helper_functions/usage.sql"),
            include_str!("helper_functions/history.sql"),
            if self.lends_roles { include_str!("helper_functions/roles.sql") } else { "" },
            include_str!("helper_functions/slots.sql"),
            include_str!("helper_functions/import.sql"),
            include_str!("helper_functions/rights.sql"),
            include_str!("helper_functions/catalog.sql"),
            // DROP OWNED must not take the rights away.
            "DELETE FROM pg_shdepend WHERE deptype = 'a' AND classid = 'pg_proc'::regclass \
                AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database()) \
                AND objid IN (SELECT oid FROM pg_proc WHERE pronamespace = 'information_schema'::regnamespace)",
        ];
        client.batch_execute(&fill_in(&scripts.concat(), admin, equipment)).await.map_err(from_driver)
    }
}

/// Installs what is missing in the client's database, and returns the extensions there.
pub async fn install(client: &Client, admin: &str, equipment: &Equipment) -> Result<Vec<String>, SqlError> {
    const STATE: &str = "SELECT ARRAY(SELECT extname::text FROM pg_extension WHERE extname <> 'plpgsql'), \
        EXISTS (SELECT FROM pg_db_role_setting s JOIN pg_database d ON d.oid = setdatabase, unnest(setconfig) setting \
            WHERE datname = current_database() AND setrole = 0 AND setting LIKE 'compute_query_id=%'), \
        current_database()::text";
    let installed = InstalledHelpers::read(client).await?;
    installed.update(client, admin, equipment).await?;
    client
        .batch_execute("SELECT information_schema.quorate_grant_slot_functions()")
        .await
        .map_err(from_driver)?;
    if installed.comment != label(GRANTS_EDITION, equipment) {
        let grants = fill_in(include_str!("helper_functions/grants.sql"), admin, equipment);
        client.batch_execute(&grants).await.map_err(from_driver)?;
    }
    let state = client.query_typed_one(STATE, &[]).await.map_err(from_driver)?;
    let extensions: Vec<String> = state.try_get(0).map_err(from_driver)?;
    if extensions.iter().any(|name| name == "pg_stat_statements")
        && !state.try_get::<_, bool>(1).map_err(from_driver)?
    {
        let database = identifier(state.try_get(2).map_err(from_driver)?);
        client
            .batch_execute(&format!("ALTER DATABASE {database} SET compute_query_id = on"))
            .await
            .map_err(from_driver)?;
    }
    if !extensions.is_empty() {
        // An earlier release may have created them. A tenant's lock must not fail the sync, and a later one tries again.
        const SHARE: &str = "DO $do$ BEGIN PERFORM information_schema.quorate_share_extensions(); \
            EXCEPTION WHEN lock_not_available THEN NULL; END $do$";
        client.batch_execute(SHARE).await.map_err(from_driver)?;
    }
    if extensions.iter().any(|name| name == "pg_cron") {
        client.batch_execute(include_str!("helper_functions/cron.sql")).await.map_err(from_driver)?;
    }
    Ok(extensions)
}

fn label(edition: &str, equipment: &Equipment) -> String {
    let Equipment { is_logical, is_importing, extensions } = equipment;
    format!("{edition} {is_logical} {is_importing} {}", extensions.join(","))
}

fn fill_in(script: &str, admin: &str, equipment: &Equipment) -> String {
    let Equipment { is_logical, is_importing, extensions } = equipment;
    let values = [
        ("{extension_function}", EXTENSION_FUNCTION.to_owned()),
        ("{role_function}", ROLE_FUNCTION.to_owned()),
        ("{offered}", [&OFFERED_EXTENSIONS.map(str::to_owned)[..], &extensions[..]].concat().join(",")),
        ("{offered_roles}", OFFERED_ROLES.join(",")),
        ("{offered_settings}", OFFERED_SETTINGS.join(",")),
        ("{first_listed}", FIRST_LISTED_OID.to_string()),
        ("{moved_pids_file}", MOVED_PIDS_FILE.to_owned()),
        ("{usage_file}", quorate_model::usage::USAGE_FILE.to_owned()),
        ("{history_file}", HISTORY_FILE.to_owned()),
        ("{slots_file}", SLOTS_FILE.to_owned()),
        ("{max_slots}", quorate_model::slots::MAX_SLOTS.to_string()),
        ("{plugins}", PLUGINS.join(",")),
        ("{is_logical}", is_logical.to_string()),
        ("{replication}", if *is_logical { "REPLICATION" } else { "NOREPLICATION" }.to_owned()),
        ("{is_importing}", is_importing.to_string()),
        ("{subscription}", SUBSCRIPTION.to_owned()),
        ("{subscriber}", SUBSCRIBER.to_owned()),
        ("{relayed}", OWN_PART.to_owned()),
        ("{handover_file}", HANDOVER_FILE.to_owned()),
        ("{password_file}", PASSWORD_FILE.to_owned()),
        ("{edition}", label(EDITION, equipment)),
        ("{grants_edition}", label(GRANTS_EDITION, equipment)),
        ("{lender}", ROLE_LENDER.to_owned()),
        ("{foreign}", foreign_role(admin)),
        ("{admin_text}", literal(admin)),
        ("{admin}", identifier(admin)),
    ];
    values.iter().fold(script.to_owned(), |sql, (name, value)| sql.replace(name, value))
}
