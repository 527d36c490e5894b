//! The lease rules of the model: the daemon's, or a mutant with one rule replaced.

use quorate_clock::BootTime;
use quorate_model::Epoch;
use quorate_reconfig_agent::agent::MAX_LEASE;
use quorate_reconfig_agent::agent::fencing::FencingState;
use quorate_ring::lease::DRIFT_DIVISOR;
use std::time::Duration;

/// When the gate checks the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseCheckPoint {
    /// When the query arrives.
    Ingress,
    /// When the result leaves.
    Egress,
}

#[derive(Clone, Copy)]
pub struct Rules {
    pub name: &'static str,
    pub check: LeaseCheckPoint,
    /// The expiry that the requester uses, given the one that the ring computed.
    pub requester_expiry: fn(until: BootTime, lease: Duration) -> BootTime,
    /// Whether a voter grants a lease for that epoch and expiry.
    pub grant: fn(&mut FencingState, Epoch, BootTime) -> bool,
    /// The expiry that a restarted voter assumes for grants it has forgotten.
    pub expiry_after_restart: fn(now: BootTime) -> BootTime,
    /// Whether the coordinator waits out the leases that fence replies report.
    pub waits: bool,
}

pub const DAEMON: Rules = Rules {
    name: "the daemon's decisions",
    check: LeaseCheckPoint::Egress,
    requester_expiry: |until, _| until,
    grant: FencingState::grant,
    expiry_after_restart: |now| now + MAX_LEASE.as_nanos() as u64,
    waits: true,
};

/// Each mutant must violate an invariant.
pub const MUTANTS: [Rules; 5] = [
    Rules { name: "lease check at ingress", check: LeaseCheckPoint::Ingress, ..DAEMON },
    Rules { name: "open while the lease runs", waits: false, ..DAEMON },
    Rules { name: "no allowance for drift", requester_expiry: whole_lease, ..DAEMON },
    Rules { name: "grant an epoch older than the promise", grant: grant_any, ..DAEMON },
    Rules { name: "forget grants at a restart", expiry_after_restart: |_| 0, ..DAEMON },
];

fn whole_lease(until: BootTime, lease: Duration) -> BootTime {
    until + (lease.as_nanos() as u64).div_ceil(DRIFT_DIVISOR)
}

fn grant_any(fencing_state: &mut FencingState, _: Epoch, until: BootTime) -> bool {
    fencing_state.granted_until = fencing_state.granted_until.max(until);
    true
}
