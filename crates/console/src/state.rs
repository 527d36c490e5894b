//! What all requests share.

use crate::peer::{HttpPeer, WorkingRequest};
use crate::sessions::ConsoleSessions;
use parking_lot::Mutex;
use quorate_admin::AdminServer;
use quorate_admin::auth::AdminCaller;
use quorate_model::SqlError;
use quorate_model::settings::HTTP_ALLOW;
use quorate_transport::places::{Party, Place, Places};
use std::sync::{Arc, OnceLock};

/// Requests that work at a time. With the port's 128 connections, health checks keep their room.
const MAX_WORKING: usize = 64;
const MAX_WORKING_OF_LOGIN: usize = 32;

/// The HTTP port opens before the admin port does.
#[derive(Clone, Default)]
pub struct ConsoleSlot(pub(crate) Arc<OnceLock<Arc<Console>>>);

impl ConsoleSlot {
    /// Applies `http_allow`. A node that is starting has not read that rule yet, and admits nobody.
    pub(crate) fn admit(&self, peer: &HttpPeer) -> Result<&Arc<Console>, SqlError> {
        let starting =
            || SqlError::unavailable("this node is starting").hint("Try again, or ask another node.");
        let console = self.0.get().ok_or_else(starting)?;
        console.admin.check_http_address(&HTTP_ALLOW, peer.address)?;
        Ok(console)
    }

    pub fn open(&self, admin: Arc<AdminServer>) {
        self.0.get_or_init(|| {
            Arc::new(Console {
                admin,
                sessions: Mutex::default(),
                working: Places::for_sessions(MAX_WORKING),
            })
        });
    }
}

pub struct Console {
    pub admin: Arc<AdminServer>,
    pub sessions: Mutex<ConsoleSessions>,
    working: Arc<Places>,
}

/// A request of somebody who has logged in. It holds one of a limited number of places.
pub struct OperatorRequest {
    pub console: Arc<Console>,
    pub caller: AdminCaller,
    pub place: Place,
    _working: WorkingRequest,
}

impl Console {
    pub fn begin(self: Arc<Self>, caller: AdminCaller, peer: &HttpPeer) -> Result<OperatorRequest, SqlError> {
        let party = Party::Login(caller.name.as_str().into());
        let place = self.working.take_for(party.clone(), None, tokio::time::Instant::now());
        let Some(place) = place.filter(|_| self.working.held_by(&party) <= MAX_WORKING_OF_LOGIN) else {
            return Err(SqlError::too_many_connections("too many requests run on this node's HTTP port")
                .hint("Send fewer at a time, or ask another node."));
        };
        Ok(OperatorRequest { console: self, caller, place, _working: peer.work() })
    }
}
