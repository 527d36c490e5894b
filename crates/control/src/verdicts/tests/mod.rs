//! Tests of the pure verdict, and of whole groups of probers on a paused clock.

mod clusters;
mod tables;

use super::observation::ProbeObservation;

#[test]
fn recorded_probes() {
    quorate_recorded::records!("probe-service").postcard::<Vec<ProbeObservation>>("probe and answer").check();
}

#[test]
fn padding_alone_is_a_probe_without_news() {
    let probe = quorate_transport::pad_probe(&[]);
    assert_eq!(quorate_transport::decode::<Vec<ProbeObservation>>(&probe), Ok(Vec::new()));
}
