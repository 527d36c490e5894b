//! The ring's datagrams, as released.

use crate::gossip::RingIdentity;
use crate::packet::{Body, Codec, Envelope};
use crate::port_check;
use quorate_model::NodeId;

#[test]
fn recorded_datagrams() {
    let envelope = Envelope { from: NodeId(1), to: NodeId(2), incarnation: 3, sequence: 4 };
    let codec = Codec::new(&[7; 32]);
    quorate_recorded::records!("datagrams")
        .codec(
            "datagram",
            |body: Body| codec.seal(&envelope, &body).ok(),
            |bytes| codec.open(bytes).ok().filter(|(found, _)| *found == envelope).map(|(_, body)| body),
        )
        .postcard::<foca::Header<RingIdentity>>("gossip header")
        .postcard::<foca::Member<RingIdentity>>("gossip member")
        .fixed("port check", port_check::datagram(&[5; 16]))
        .check();
}
