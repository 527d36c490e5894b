//! Calls that need full-sized packets.
//!
//! A probe is a list in postcard, followed by any number of zeros. The answer to a padded probe is padded too.

use crate::{CallError, PeerNetwork, Service};
use bytes::Bytes;
use quorate_model::{LinkFault, NodeId};
use std::time::Duration;

/// A padded probe is larger than a jumbo frame.
pub const PROBE_BYTES: usize = 9_300;

pub fn pad_probe(body: &[u8]) -> Bytes {
    let mut padded = vec![0; PROBE_BYTES.max(body.len())];
    padded[..body.len()].copy_from_slice(body);
    padded.into()
}

/// Sends full-sized packets both ways on a new connection. It ends within `deadline`.
pub async fn probe_link(peers: &dyn PeerNetwork, to: NodeId, deadline: Duration) -> Result<(), LinkFault> {
    let last_step = deadline / 4;
    let body = pad_probe(&[]);
    match peers.call_anew(to, Service::Probe, body.clone(), deadline - last_step).await {
        Ok(_) => Ok(()),
        // A node of release 0.9 reads a whole probe only on the shared connection, and then refuses it.
        Err(CallError::Refused(_)) => match peers.call(to, Service::Probe, body, last_step).await {
            Ok(_) | Err(CallError::Refused(_)) => Ok(()),
            Err(_) => Err(LinkFault::NoAnswer),
        },
        Err(error) => Err(diagnose_link(peers, to, &error, last_step).await),
    }
}

/// Finds out why a padded probe on a new connection has ended with `error`.
pub async fn diagnose_link(
    peers: &dyn PeerNetwork,
    to: NodeId,
    error: &CallError,
    deadline: Duration,
) -> LinkFault {
    if matches!(error, CallError::Timeout(_)) && peers.answers_small_packets(to, deadline).await {
        return LinkFault::LargePackets;
    }
    LinkFault::NoAnswer
}
