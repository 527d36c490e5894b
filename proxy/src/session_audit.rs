//! Audit records of an operator's session in a tenant's database.

use crate::codec::header::c_string;
use crate::config::SUPERUSER;
use crate::session_facts::{SessionFacts, SessionGrant};
use crate::sql::secrets::hide_in_sql;
use quorate_audit::{AuditEvent, AuditKind, AuditTrail};

/// Records the session's end when it is dropped.
#[derive(Debug)]
pub struct SessionAudit {
    trail: AuditTrail,
    start: AuditEvent,
}

impl SessionAudit {
    pub async fn begin(
        trail: AuditTrail,
        grant: &SessionGrant,
        facts: &SessionFacts,
        target: String,
    ) -> SessionAudit {
        let kind = if &*facts.role == SUPERUSER { AuditKind::Superuser } else { AuditKind::GrantedLogin };
        let start = AuditEvent {
            operator: grant.owner.clone(),
            grant: grant.name.clone(),
            client: facts.client.map(|client| client.ip().to_canonical().to_string()).unwrap_or_default(),
            target,
            role: facts.role.to_string(),
            session: Some(facts.id),
            ..AuditEvent::new(kind, "started")
        };
        trail.record(start.clone());
        let audit = SessionAudit { trail, start };
        audit.trail.until_copied(AuditTrail::START_WAIT).await;
        audit
    }

    /// Records a superuser's statement. For a large message, `body` is only the beginning.
    #[cold]
    pub fn on_client_message(&self, tag: u8, body: &[u8]) {
        if self.start.kind != AuditKind::Superuser {
            return;
        }
        let of_text = |text: &[u8], outcome| {
            let (text, outcome) = c_string(text).map_or((text, "truncated"), |(whole, _)| (whole, outcome));
            (hide_in_sql(&String::from_utf8_lossy(text)), outcome)
        };
        let (statement, outcome) = match (tag, body.first_chunk::<4>()) {
            (b'Q', _) => of_text(body, "sent"),
            (b'P', _) => of_text(c_string(body).map_or(body, |(_, text)| text), "prepared"),
            (b'F', Some(oid)) => (format!("a call of function {}", u32::from_be_bytes(*oid)), "sent"),
            _ => return,
        };
        self.trail.record(AuditEvent { statement, outcome: outcome.to_owned(), ..self.start.clone() });
    }
}

impl Drop for SessionAudit {
    fn drop(&mut self) {
        self.trail.record(AuditEvent { outcome: "ended".to_owned(), ..self.start.clone() });
    }
}
