//! Who may connect to an instance's socket. PostgreSQL asks the kernel who calls.
//!
//! The daemon may be any role. Release 15 has no word for that, so its roles are listed, and read again regularly.

use super::Inner;
use super::error::InstanceError;
use super::files::{self, Durability};
use super::session::SqlSession;
use super::settings::SUPERUSER;
use super::user::OsUser;
use super::version::Version;
use crate::tunnel::REWIND_USER;
use quorate_sql::quote::identifier;
use std::collections::BTreeSet;
use std::sync::Arc;

pub const IDENT_FILE: &str = "pg_ident.conf";

/// Replication and the role of rewinds read only the files, so the instance's own user is admitted to them too.
pub fn hba() -> String {
    format!(
        "# Written by quorate before every start.\n\
         local replication {SUPERUSER} peer map=files\n\
         local all {REWIND_USER} peer map=files\n\
         local all all peer map=daemon\n"
    )
}

pub fn ident(version: Version, owner: &OsUser, roles: &BTreeSet<String>) -> String {
    let roles: Vec<String> = match version.maps_all_roles() {
        true => vec!["all".to_owned()],
        false => {
            let names = roles.iter().map(String::as_str).chain([SUPERUSER]);
            names.filter(|name| !name.contains(char::is_control)).map(identifier).collect()
        }
    };
    let mut text = String::new();
    for caller in OsUser::daemon_and_root().iter().map(|name| identifier(name)) {
        text.extend(roles.iter().map(|role| format!("daemon {caller} {role}\n")));
    }
    for caller in OsUser::daemon_and_root().iter().map(String::as_str).chain([owner.name()]).map(identifier) {
        text.extend([SUPERUSER, REWIND_USER].map(|role| format!("files {caller} {role}\n")));
    }
    text
}

impl Inner {
    /// Admits the daemon as each role that exists now. A gate repeats a login that comes too early.
    pub async fn admit_roles(self: &Arc<Self>, session: &SqlSession) -> Result<(), InstanceError> {
        const WHAT: &str = "listing the roles";
        let version = self.pg.version();
        if version.maps_all_roles() {
            return Ok(());
        }
        let _in_order = self.listing_roles.lock().await;
        let rows = session.repeated(WHAT, "SELECT rolname FROM pg_authid WHERE rolname !~ '^pg_'").await?;
        // A role that was dropped stays, so that its sessions get PostgreSQL's own words for that.
        let mut roles = self.roles.lock().clone();
        roles.extend(rows.iter().filter_map(|row| row.text(0)).map(str::to_owned));
        if *self.roles.lock() == roles {
            return Ok(());
        }
        let inner = self.clone();
        files::blocking(WHAT, move || {
            let text = ident(version, &inner.user, &roles);
            files::replace(
                &inner.paths.data.join(IDENT_FILE),
                &text,
                Durability::Volatile,
                Some(&inner.user),
            )?;
            *inner.roles.lock() = roles;
            inner.reload();
            Ok(())
        })
        .await
    }
}
