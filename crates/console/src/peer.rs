//! What a connection and its requests know of each other.

use quorate_transport::places::Occupant;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

#[derive(Clone)]
pub struct HttpPeer {
    pub address: SocketAddr,
    flags: Arc<Flags>,
}

#[derive(Default)]
struct Flags {
    is_encrypted: AtomicBool,
    is_working: AtomicBool,
    has_worked: AtomicBool,
}

/// While it exists, the connection is neither idle nor evicted.
pub struct WorkingRequest(Arc<Flags>);

impl HttpPeer {
    pub fn new(address: SocketAddr) -> HttpPeer {
        HttpPeer { address, flags: Arc::default() }
    }

    pub fn set_encrypted(&self) {
        self.flags.is_encrypted.store(true, Relaxed);
    }

    pub fn is_encrypted(&self) -> bool {
        self.flags.is_encrypted.load(Relaxed)
    }

    pub fn work(&self) -> WorkingRequest {
        self.flags.is_working.store(true, Relaxed);
        WorkingRequest(self.flags.clone())
    }

    pub fn is_working(&self) -> bool {
        self.flags.is_working.load(Relaxed)
    }

    /// Whether a request has worked at any time since the last call.
    pub fn take_work(&self) -> bool {
        self.flags.has_worked.swap(false, Relaxed) || self.is_working()
    }
}

impl Occupant for HttpPeer {
    fn is_exempt(&self) -> bool {
        self.is_working()
    }
}

impl Drop for WorkingRequest {
    fn drop(&mut self) {
        self.0.has_worked.store(true, Relaxed);
        self.0.is_working.store(false, Relaxed);
    }
}
