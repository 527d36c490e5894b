//! Reads and sets the password of a database's admin login.

use super::queries::GateQueryError;
use super::{Gate, OpenGate};
use crate::scram::ScramVerifier;
use quorate_model::access::Verifier;
use quorate_sql::quote::{identifier, literal};

/// PostgreSQL's own have 133. A tenant can store any text.
const MAX_VERIFIER_BYTES: usize = 512;

fn is_usable(verifier: &str) -> bool {
    verifier.len() <= MAX_VERIFIER_BYTES && ScramVerifier::parse(verifier).is_some()
}

impl Gate {
    /// `None` if the role has no password that a client could use.
    pub async fn password_of(&self, role: &str) -> Result<Option<Verifier>, GateQueryError> {
        let OpenGate { generation, socket, .. } = self.passing().map_err(|why| GateQueryError::new(why.0))?;
        let record = self.queries.role(generation, &socket, role, "").await?;
        if !self.wait_until_releasable(generation, tokio::time::Instant::now()).await {
            return Err(GateQueryError::new("the primary has no lease".to_owned()));
        }
        Ok(record.and_then(|record| record.password).filter(|verifier| is_usable(verifier)).map(Verifier))
    }

    /// Returns once the change is on a quorum.
    pub async fn set_password(
        &self,
        role: &str,
        Verifier(verifier): &Verifier,
    ) -> Result<(), GateQueryError> {
        let open = self.passing().map_err(|why| GateQueryError::new(why.0))?;
        if !is_usable(verifier) {
            return Err(GateQueryError::new("it is no SCRAM verifier".to_owned()));
        }
        let change = format!("ALTER ROLE {} PASSWORD {}", identifier(role), literal(verifier));
        self.queries.commit(&open.socket, &change).await
    }
}
