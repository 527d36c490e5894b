//! Datagrams by which a machine that has no cluster key yet finds out whether UDP passes. They are noted and never
//! answered, so the port reflects nothing; the sender asks over TCP whether one has arrived.

use std::collections::VecDeque;

const PREFIX: &[u8] = b"quorate port check ";
/// Far more than the checks that run at a time.
const KEPT: usize = 256;

pub type PortCheckNonce = [u8; 16];

pub fn datagram(nonce: &PortCheckNonce) -> Vec<u8> {
    [PREFIX, nonce].concat()
}

/// The latest checks that have arrived.
#[derive(Default)]
pub struct PortChecks(VecDeque<PortCheckNonce>);

impl PortChecks {
    /// False if the datagram is no port check.
    pub fn record(&mut self, datagram: &[u8]) -> bool {
        let Some(nonce) = datagram.strip_prefix(PREFIX).and_then(|rest| rest.try_into().ok()) else {
            return false;
        };
        self.0.push_front(nonce);
        self.0.truncate(KEPT);
        true
    }

    pub fn contains(&self, nonce: &PortCheckNonce) -> bool {
        self.0.contains(nonce)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_checks_are_kept() {
        let mut checks = PortChecks::default();
        assert!(!checks.record(PREFIX) && !checks.record(&[datagram(&[1; 16]), vec![0]].concat()));
        assert!(checks.record(&datagram(&[1; 16])) && checks.contains(&[1; 16]));
        (0..KEPT).for_each(|_| assert!(checks.record(&datagram(&[2; 16]))));
        assert!(!checks.contains(&[1; 16]));
    }
}
