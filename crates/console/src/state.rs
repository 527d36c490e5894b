//! What all requests share.

use crate::peer::{HttpPeer, WorkingRequest};
use crate::sessions::ConsoleSessions;
use parking_lot::Mutex;
use quorate_admin::AdminServer;
use quorate_admin::auth::AdminCaller;
use quorate_model::SqlError;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// Requests that work at a time. With the port's 128 connections, health checks keep their room.
const MAX_WORKING: usize = 64;
const MAX_WORKING_OF_LOGIN: usize = 32;

/// The HTTP port opens before the admin port does.
#[derive(Clone, Default)]
pub struct ConsoleSlot(pub(crate) Arc<OnceLock<Arc<Console>>>);

impl ConsoleSlot {
    pub fn open(&self, admin: Arc<AdminServer>) {
        self.0.get_or_init(|| {
            Arc::new(Console { admin, sessions: Mutex::default(), working: Mutex::default() })
        });
    }
}

pub struct Console {
    pub admin: Arc<AdminServer>,
    pub sessions: Mutex<ConsoleSessions>,
    working: Mutex<BTreeMap<String, usize>>,
}

/// A request of somebody who has logged in. It holds one of a limited number of places.
pub struct OperatorRequest {
    pub console: Arc<Console>,
    pub caller: AdminCaller,
    _working: WorkingRequest,
}

impl Console {
    pub fn begin(self: Arc<Self>, caller: AdminCaller, peer: &HttpPeer) -> Result<OperatorRequest, SqlError> {
        let mut working = self.working.lock();
        if working.values().sum::<usize>() >= MAX_WORKING
            || working.get(&caller.name) >= Some(&MAX_WORKING_OF_LOGIN)
        {
            return Err(SqlError::too_many_connections("too many requests run on this node's HTTP port")
                .hint("Send fewer at a time, or ask another node."));
        }
        *working.entry(caller.name.clone()).or_default() += 1;
        drop(working);
        Ok(OperatorRequest { console: self, caller, _working: peer.work() })
    }
}

impl Drop for OperatorRequest {
    fn drop(&mut self) {
        let mut working = self.console.working.lock();
        working.entry(self.caller.name.clone()).and_modify(|count| *count -= 1);
        working.retain(|_, count| *count > 0);
    }
}
