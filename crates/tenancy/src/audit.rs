//! Audit records of what tenants create and drop.

use crate::context::Tenancy;
use quorate_audit::{AuditEvent, AuditKind, AuditTrail};
use quorate_model::roles::RoleChange;
use quorate_model::{Database, PartitionMap, Server, SqlError};
use quorate_proxy::sql::quote::identifier;
use quorate_proxy::sql::server::DatabaseStatement;

/// A statement that creates, drops or renames a database, and whose start is recorded.
pub struct DatabaseAudit {
    trail: AuditTrail,
    start: AuditEvent,
}

impl DatabaseAudit {
    /// Returns `None` for other statements.
    pub async fn begin(
        tenancy: &Tenancy,
        server: &Server,
        role: &str,
        order: &DatabaseStatement,
    ) -> Option<DatabaseAudit> {
        let (verb, name, rest) = match order {
            DatabaseStatement::Create { name, .. } => ("CREATE", name, String::new()),
            DatabaseStatement::Drop { name, force: true, .. } => ("DROP", name, " WITH (FORCE)".to_owned()),
            DatabaseStatement::Drop { name, .. } => ("DROP", name, String::new()),
            DatabaseStatement::Rename { name, to } => {
                ("ALTER", name, format!(" RENAME TO {}", identifier(to)))
            }
            _ => return None,
        };
        let trail = tenancy.parts.sessions.audit_trail()?;
        let start = AuditEvent {
            target: format!("{}.{name}", server.name),
            role: role.to_owned(),
            statement: format!("{verb} DATABASE {}{rest}", identifier(name)),
            ..AuditEvent::new(AuditKind::TenantDatabase, "started")
        };
        trail.record(start.clone());
        trail.until_copied(AuditTrail::START_WAIT).await;
        Some(DatabaseAudit { trail, start })
    }

    pub async fn end(self, error: Option<&SqlError>) {
        let outcome = error.map_or("done".to_owned(), |error| format!("failed: {}", error.code));
        self.trail.record(AuditEvent { outcome, ..self.start });
        self.trail.until_copied(AuditTrail::RESULT_WAIT).await;
    }
}

/// The changes were found in the catalog, which does not say who made them.
pub fn record_roles(tenancy: &Tenancy, before: &PartitionMap, database: &Database, changes: &[RoleChange]) {
    let Some(trail) = tenancy.parts.sessions.audit_trail() else { return };
    for change in changes {
        let name = identifier(&change.name);
        let statement = match change {
            RoleChange { fields: None, .. } => format!("DROP ROLE {name}"),
            RoleChange { id: None, inherited: None, .. } => format!("CREATE ROLE {name}"),
            RoleChange { is_renamed: true, id, inherited, .. } => {
                let known = id.and_then(|id| before.tenants.roles.get(&database.server)?.roles.get(&id));
                let former = known.map(|role| role.name.as_str()).or(inherited.as_deref());
                format!("ALTER ROLE {} RENAME TO {name}", identifier(former.unwrap_or("?")))
            }
            _ => continue,
        };
        trail.record(AuditEvent {
            target: tenancy.map().full_name(database),
            statement,
            ..AuditEvent::new(AuditKind::TenantRole, "done")
        });
    }
}

/// The first login to a server's database `postgres` creates it, without a statement.
pub fn record_server_database(tenancy: &Tenancy, database: &Database) {
    let Some(trail) = tenancy.parts.sessions.audit_trail() else { return };
    trail.record(AuditEvent {
        target: tenancy.map().full_name(database),
        statement: format!("CREATE DATABASE {}", identifier(&database.name)),
        ..AuditEvent::new(AuditKind::TenantDatabase, "done")
    });
}
