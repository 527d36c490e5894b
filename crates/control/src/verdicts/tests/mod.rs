//! Tests of the pure verdict, and of whole groups of probers on a paused clock.

mod clusters;
mod tables;

use super::observation::ProbeMessage;

#[test]
fn recorded_probes() {
    quorate_recorded::records!("probe-service").postcard::<ProbeMessage>("probe and answer").check();
}

#[test]
fn padding_alone_is_a_probe_without_news() {
    let probe = quorate_transport::pad_probe(&[]);
    assert_eq!(quorate_transport::decode::<ProbeMessage>(&probe), Ok(ProbeMessage::default()));
    assert_eq!(quorate_transport::encode(&ProbeMessage::default()), ProbeMessage::EMPTY);
}
