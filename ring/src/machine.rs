//! The driver's clock and chance, which a simulation replaces.

use quorate_clock::{BootTime, boot_now, nanos};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub trait RingMachine {
    fn now(&self) -> BootTime;
    fn random(&mut self) -> u64;
    /// Identifies this run of the process.
    fn incarnation(&self) -> u64;
}

pub struct ThisMachine;

impl RingMachine for ThisMachine {
    fn now(&self) -> BootTime {
        boot_now()
    }

    fn random(&mut self) -> u64 {
        rand::random()
    }

    /// Wall-clock time usually grows between runs; only the ordering of relayed reports relies on that.
    fn incarnation(&self) -> u64 {
        nanos(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO))
    }
}
