//! The roles that an instance has.

use crate::errors::{from_driver, from_json};
use quorate_model::SqlError;
use quorate_model::imports::SUBSCRIBER;
use quorate_model::roles::{MEMBER_OF, RoleFields};
use quorate_model::tenants::rights::OFFERED_ROLES;
use quorate_proxy::sql::quote::literal;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use tokio_postgres::Client;

/// The owner of the function that runs statements about roles on PostgreSQL 15. No login has such a name.
pub const ROLE_LENDER: &str = "quorate roles";
/// The fields that every role has. The admin login's stay in their database; its password has its own way.
pub const ATTRIBUTES: [&str; 7] = ["login", "inherit", "createrole", "limit", "password", "until", "comment"];
/// The fields that a role has only while it has that right.
pub const RIGHTS: [&str; 3] = ["createdb", "bypassrls", "replication"];
/// With a setting's name behind it, the field that holds `=` and the value.
pub const SETTING: &str = "set.";

#[derive(Clone, Debug, Default, Deserialize)]
pub struct HeldRole {
    pub oid: u32,
    pub name: String,
    /// See [`foreign_role`].
    pub is_foreign: bool,
    /// None is empty. A membership has letters: `m`, `a` for ADMIN, `i` or `n` for INHERIT or not, `x` for no SET.
    pub fields: RoleFields,
    /// Of its memberships: the role and who has granted it.
    pub grants: Vec<(String, String)>,
}

#[derive(Clone, Debug, Default)]
pub struct HeldRoles {
    pub all: Vec<HeldRole>,
    pub admin: String,
    /// From PostgreSQL 16 on, a membership has options and belongs to its grantor.
    pub has_grantors: bool,
}

/// An SQL condition: the role `r` is PostgreSQL's, the daemon's, or one to which an operator has given more than a
/// tenant may have. No tenant changes it, and it stays in its database.
pub fn foreign_role(admin: &str) -> String {
    let admin = literal(admin);
    format!(
        "(r.rolname <> {admin} AND (r.rolname ~ '^pg_' OR r.rolname IN ('quorate_rewind', '{ROLE_LENDER}', '{SUBSCRIBER}') \
         OR EXISTS (SELECT FROM pg_roles strong WHERE strong.rolname <> {admin} \
            AND CASE WHEN strong.rolsuper \
                OR strong.rolcreaterole AND current_setting('server_version_num')::int < 160000 \
                OR strong.rolname IN ('pg_execute_server_program', 'pg_read_server_files', 'pg_write_server_files') \
            THEN pg_has_role(r.oid, strong.oid, 'MEMBER') END)))"
    )
}

/// Whether the field is a right that only a superuser could give before release 0.9.
pub fn is_right(field: &str) -> bool {
    RIGHTS.contains(&field)
        || field.strip_prefix(MEMBER_OF).is_some_and(|group| OFFERED_ROLES.contains(&group))
}

/// Whether the admin login has this field in each database by itself.
fn is_given_by_daemon(field: &str) -> bool {
    ATTRIBUTES.contains(&field) || is_right(field) && field != "bypassrls"
}

impl HeldRole {
    pub fn is_offered(&self) -> bool {
        OFFERED_ROLES.contains(&self.name.as_str())
    }
}

impl HeldRoles {
    pub async fn read(client: &Client, admin: &str) -> Result<HeldRoles, SqlError> {
        let sql = include_str!("held.sql").replace("{foreign}", &foreign_role(admin));
        let row = client.query_one(&sql, &[&admin]).await.map_err(from_driver)?;
        let mut all: Vec<HeldRole> =
            serde_json::from_str(row.try_get(0).map_err(from_driver)?).map_err(from_json)?;
        let foreign = all.iter().filter(|role| role.is_foreign && !role.is_offered());
        let foreign = BTreeSet::from_iter(foreign.map(|role| format!("{MEMBER_OF}{}", role.name)));
        for HeldRole { name, fields, .. } in &mut all {
            fields
                .0
                .retain(|field, _| !foreign.contains(field) && (name != admin || !is_given_by_daemon(field)));
        }
        Ok(HeldRoles { all, admin: admin.to_owned(), has_grantors: row.try_get(1).map_err(from_driver)? })
    }

    pub fn with_oid(&self, oid: u32) -> Option<&HeldRole> {
        self.all.iter().find(|role| role.oid == oid)
    }

    pub fn named(&self, name: &str) -> Option<&HeldRole> {
        self.all.iter().find(|role| role.name == name)
    }
}

/// Those of `roles` that own something or have privileges.
pub async fn with_dependents(client: &Client, roles: &[String]) -> Result<Vec<String>, SqlError> {
    const SQL: &str = "SELECT ARRAY(SELECT rolname::text FROM pg_roles r WHERE rolname = ANY ($1::text[]) AND EXISTS ( \
        SELECT FROM pg_shdepend WHERE (refclassid, refobjid) = ('pg_authid'::regclass, r.oid) \
        AND classid <> 'pg_auth_members'::regclass))";
    client.query_one(SQL, &[&roles]).await.and_then(|row| row.try_get(0)).map_err(from_driver)
}

/// From the one row of `quorate.roles`, which is replicated with the roles themselves.
pub async fn load<T: DeserializeOwned>(client: &Client) -> Result<Option<T>, SqlError> {
    // Unlike to_regclass, this query uses the snapshot in which the roles were read.
    const TABLE: &str =
        "SELECT FROM pg_class WHERE relname = 'roles' AND relnamespace = to_regnamespace('quorate')";
    if client.query_opt(TABLE, &[]).await.map_err(from_driver)?.is_none() {
        return Ok(None);
    }
    let row = client.query_one("SELECT state FROM quorate.roles", &[]).await.map_err(from_driver)?;
    Ok(Some(serde_json::from_str(row.try_get(0).map_err(from_driver)?).map_err(from_json)?))
}

pub async fn store(client: &Client, state: &impl serde::Serialize, is_first: bool) -> Result<(), SqlError> {
    if is_first {
        client
            .batch_execute("CREATE TABLE quorate.roles AS SELECT '' AS state")
            .await
            .map_err(from_driver)?;
    }
    client
        .execute("UPDATE quorate.roles SET state = $1", &[&serde_json::to_string(state).map_err(from_json)?])
        .await
        .map_err(from_driver)?;
    Ok(())
}
