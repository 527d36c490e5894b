//! One-time passwords for a superuser session in an emergency.
//!
//! They exist only in the memory of the node whose admin port has issued them, and its gates admit the daemon's role for
//! no other node. So no node can let itself into another's instances.

use crate::scram::{self, ScramVerifier};
use parking_lot::Mutex;
use quorate_model::DatabaseId;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The role that a ticket is for.
pub const SUPERUSER: &str = "quorate";
/// How long a ticket waits for its login.
pub const TICKET_LIFE: Duration = Duration::from_secs(300);

#[derive(Clone, PartialEq, Eq)]
pub struct SuperuserTicket {
    pub operator: String,
    pub verifier: Option<ScramVerifier>,
    until: Instant,
}

/// At most one for each database.
#[derive(Default)]
pub struct Tickets(Mutex<BTreeMap<DatabaseId, SuperuserTicket>>);

impl Tickets {
    pub fn issue(&self, database: DatabaseId, operator: &str) -> String {
        let (password, now) = (format!("{:032x}", rand::random::<u128>()), Instant::now());
        let verifier = ScramVerifier::parse(&scram::verifier(&password));
        let mut all = self.0.lock();
        all.retain(|_, ticket| ticket.until > now);
        all.insert(
            database,
            SuperuserTicket { operator: operator.to_owned(), verifier, until: now + TICKET_LIFE },
        );
        password
    }

    pub fn find(&self, database: DatabaseId) -> Option<SuperuserTicket> {
        self.0.lock().get(&database).filter(|ticket| ticket.until > Instant::now()).cloned()
    }

    /// False if another login has used it, or it was replaced.
    pub fn use_up(&self, database: DatabaseId, ticket: &SuperuserTicket) -> bool {
        let mut all = self.0.lock();
        all.get(&database) == Some(ticket) && all.remove(&database).is_some()
    }
}
