//! The datagrams of the ring. Little endian, at most [`MAX_DATAGRAM`] bytes, so that none is fragmented:
//!
//! ```text
//!  0  magic     "QR"
//!  2  version   1
//!  3  zero
//!  4  from      u64   node id of the sender
//! 12  to        u64   node id of the receiver
//! 20  incarn.   u64   which run of the sender's process
//! 28  sequence  u64   counts all datagrams of that run
//! 36  body      postcard of `Body`
//!  n  tag       16 bytes: HMAC-SHA256 of everything before, with the cluster's key, truncated
//! ```
//!
//! The tag is verified first, so unauthenticated bytes reach no parser. [`crate::freshness`] detects replays
//! from `incarnation` and `sequence`.

use crate::suspicion::SuspicionReport;
use hmac::{Hmac, KeyInit, Mac};
use quorate_model::{DatabaseId, Epoch, NodeId, ReplicaId};
use serde::{Deserialize, Serialize};
use sha2::Sha256;

/// Bytes of the largest datagram that is sent or accepted.
pub const MAX_DATAGRAM: usize = 1200;
/// Bytes before the body.
pub const HEADER: usize = 36;
/// Bytes of the tag.
pub const TAG: usize = 16;
/// Bytes of the largest body.
pub const MAX_BODY: usize = MAX_DATAGRAM - HEADER - TAG;
/// Encoding overhead of [`Body::Gossip`]: its kind and a length.
const GOSSIP_OVERHEAD: usize = 1 + 3;
/// Bytes of the largest packet of the gossip protocol.
pub const MAX_GOSSIP: usize = MAX_BODY - GOSSIP_OVERHEAD;

const MAGIC: [u8; 4] = [b'Q', b'R', 1, 0];

/// The header fields of a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Envelope {
    pub from: NodeId,
    pub to: NodeId,
    pub incarnation: u64,
    pub sequence: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    /// Asks an unknown incarnation to prove that it is running now.
    Challenge { nonce: u64 },
    /// Echoes a challenge's nonce.
    Answer { nonce: u64 },
    /// With `reply`, a receiver that does not already send heartbeats to the sender answers with one.
    Heartbeat { reply: bool },
    /// The sender's report about another node.
    Verdict(SuspicionReport),
    /// A lease request as of release 0.1, addressed to the node's newest replica of each database.
    NodeLeaseRequest(LeaseRequest<NodeLeaseEntry>),
    /// Answers either kind of request.
    LeaseAnswer(LeaseAnswer),
    /// A packet of the gossip protocol.
    Gossip(Vec<u8>),
    /// A lease request addressed to replicas. Unknown to release 0.1.
    LeaseRequest(LeaseRequest),
    /// Reports of any nodes, passed on in a large ring. Unknown to release 0.5.
    Reports(Vec<SuspicionReport>),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LeaseRequest<Entry = LeaseEntry> {
    /// Echoed in the answer, where it identifies the request and thus its send time.
    pub nonce: u64,
    /// Duration, which the requester counts from sending.
    pub lease_us: u32,
    pub entries: Vec<Entry>,
}

impl LeaseRequest {
    /// Converts to the form of release 0.1.
    pub fn to_node(&self) -> LeaseRequest<NodeLeaseEntry> {
        let to_node = |entry: &LeaseEntry| NodeLeaseEntry { database: entry.database, epoch: entry.epoch };
        LeaseRequest {
            nonce: self.nonce,
            lease_us: self.lease_us,
            entries: self.entries.iter().map(to_node).collect(),
        }
    }
}

/// One database in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LeaseEntry {
    pub database: DatabaseId,
    pub epoch: Epoch,
    /// The replica asked to grant.
    pub replica: ReplicaId,
}

impl LeaseEntry {
    pub(crate) fn encoded_len(&self) -> usize {
        let Epoch { data_loss, primary, config } = self.epoch;
        [self.database.0, data_loss, primary, config, self.replica.0].map(varint_len).iter().sum()
    }
}

/// One database in a request of release 0.1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeLeaseEntry {
    pub database: DatabaseId,
    pub epoch: Epoch,
}

/// Size of a postcard varint: seven bits per byte.
const fn varint_len(number: u64) -> usize {
    let bits = 64 - (number | 1).leading_zeros() as usize;
    bits.div_ceil(7)
}

/// Bit `i` of `granted` answers entry `i` of the request with this nonce.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LeaseAnswer {
    pub nonce: u64,
    pub granted: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PacketError {
    #[error("a datagram of {0} bytes cannot be of this protocol")]
    Size(usize),
    #[error("invalid tag: another cluster's key, or a forgery")]
    Tag,
    #[error("another version of the protocol")]
    Version,
    #[error("the body cannot be read")]
    Body,
    #[error("a body of {0} bytes does not fit into a datagram")]
    TooLarge(usize),
}

/// Seals and opens datagrams with the cluster's key. The key is not shown by `Debug`.
#[derive(Clone)]
pub struct Codec {
    mac: Hmac<Sha256>,
    /// Those of other keys that are accepted during a rotation.
    others: Vec<Hmac<Sha256>>,
}

impl std::fmt::Debug for Codec {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Codec")
    }
}

impl Codec {
    pub fn new(key: &[u8; 32]) -> Self {
        // HMAC takes keys of any length; one of up to a block is padded with zeros to a block.
        let mut block = [0; 64];
        block[..key.len()].copy_from_slice(key);
        Codec { mac: Hmac::new(&block.into()), others: Vec::new() }
    }

    /// Seals with the first key, and opens with all.
    pub fn of_keys(keys: &[[u8; 32]]) -> Option<Self> {
        let (first, others) = keys.split_first()?;
        Some(Codec { others: others.iter().map(|key| Codec::new(key).mac).collect(), ..Codec::new(first) })
    }

    pub fn seal(&self, envelope: &Envelope, body: &Body) -> Result<Vec<u8>, PacketError> {
        let mut bytes = Vec::with_capacity(MAX_DATAGRAM);
        bytes.extend_from_slice(&MAGIC);
        for word in [envelope.from.0, envelope.to.0, envelope.incarnation, envelope.sequence] {
            bytes.extend_from_slice(&word.to_le_bytes());
        }
        postcard::to_extend(body, &mut bytes).map_err(|_| PacketError::Body)?;
        let body_len = bytes.len() - HEADER;
        if body_len > MAX_BODY {
            return Err(PacketError::TooLarge(body_len));
        }
        let tag = self.mac.clone().chain_update(&bytes).finalize().into_bytes();
        bytes.extend_from_slice(&tag[..TAG]);
        Ok(bytes)
    }

    pub fn open(&self, bytes: &[u8]) -> Result<(Envelope, Body), PacketError> {
        if bytes.len() <= HEADER + TAG || bytes.len() > MAX_DATAGRAM {
            return Err(PacketError::Size(bytes.len()));
        }
        let (signed, tag) = bytes.split_at(bytes.len() - TAG);
        let fits = |mac: &Hmac<Sha256>| mac.clone().chain_update(signed).verify_truncated_left(tag).is_ok();
        if !fits(&self.mac) && !self.others.iter().any(fits) {
            return Err(PacketError::Tag);
        }
        let (header, body) = signed.split_at(HEADER);
        if header[..4] != MAGIC {
            return Err(PacketError::Version);
        }
        let word = |at: usize| {
            let mut word = [0; 8];
            word.copy_from_slice(&header[at..at + 8]);
            u64::from_le_bytes(word)
        };
        let envelope = Envelope {
            from: NodeId(word(4)),
            to: NodeId(word(12)),
            incarnation: word(20),
            sequence: word(28),
        };
        match postcard::take_from_bytes::<Body>(body) {
            Ok((body, [])) => Ok((envelope, body)),
            Ok(_) | Err(_) => Err(PacketError::Body),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::suspicion::NodeStatus;
    use proptest::prelude::*;

    const ENVELOPE: Envelope = Envelope { from: NodeId(1), to: NodeId(2), incarnation: 3, sequence: 4 };

    fn codec() -> Codec {
        Codec::new(&[7; 32])
    }

    fn bodies() -> impl Strategy<Value = Body> {
        let entry = any::<[u64; 5]>().prop_map(|[database, d, p, c, replica]| LeaseEntry {
            database: DatabaseId(database),
            epoch: Epoch::new(d, p, c),
            replica: ReplicaId(replica),
        });
        let request = (any::<u64>(), any::<u32>(), proptest::collection::vec(entry, 0..20))
            .prop_map(|(nonce, lease_us, entries)| LeaseRequest { nonce, lease_us, entries });
        let word = prop_oneof![
            Just(NodeStatus::Alive),
            any::<u64>().prop_map(|silent_ms| NodeStatus::Suspect { silent_ms })
        ];
        prop_oneof![
            any::<u64>().prop_map(|nonce| Body::Challenge { nonce }),
            any::<u64>().prop_map(|nonce| Body::Answer { nonce }),
            any::<bool>().prop_map(|reply| Body::Heartbeat { reply }),
            (any::<[u64; 4]>(), word).prop_map(|([subject, reporter, incarnation, number], word)| {
                let (subject, reporter) = (NodeId(subject), NodeId(reporter));
                Body::Verdict(SuspicionReport { subject, reporter, incarnation, number, status: word })
            }),
            request.clone().prop_map(|request| Body::NodeLeaseRequest(request.to_node())),
            request.prop_map(Body::LeaseRequest),
            (any::<u64>(), proptest::collection::vec(any::<u8>(), 0..64))
                .prop_map(|(nonce, granted)| Body::LeaseAnswer(LeaseAnswer { nonce, granted })),
            proptest::collection::vec(any::<u8>(), 0..=MAX_GOSSIP).prop_map(Body::Gossip),
        ]
    }

    /// Both forms occur during a rolling upgrade.
    #[test]
    fn release_0_1_reads_what_it_is_sent() {
        let entry = LeaseEntry { database: DatabaseId(7), epoch: Epoch::new(1, 2, 3), replica: ReplicaId(9) };
        let request = LeaseRequest { nonce: 5, lease_us: 6, entries: vec![entry] };
        let bytes = |body: &Body| postcard::to_vec(body).unwrap();
        assert_eq!(bytes(&Body::NodeLeaseRequest(request.to_node())), [4, 5, 6, 1, 7, 1, 2, 3]);
        assert_eq!(bytes(&Body::LeaseAnswer(LeaseAnswer { nonce: 5, granted: vec![1] })), [5, 5, 1, 1]);
        assert_eq!(bytes(&Body::Gossip(vec![8])), [6, 1, 8]);
        assert_eq!(bytes(&Body::LeaseRequest(request)), [7, 5, 6, 1, 7, 1, 2, 3, 9]);
    }

    /// RFC 4231, test case 2: a short key and a known tag, so that other implementations can join.
    #[test]
    fn the_tag_is_hmac_sha256() {
        let mut key = [0; 32];
        key[..4].copy_from_slice(b"Jefe");
        let tag = Codec::new(&key).mac.chain_update(b"what do ya want for nothing?").finalize();
        assert_eq!(tag.into_bytes()[..4], [0x5b, 0xdc, 0xc1, 0x46]);
    }

    #[test]
    fn another_key_opens_nothing() {
        let bytes = codec().seal(&ENVELOPE, &Body::Heartbeat { reply: true }).unwrap();
        assert_eq!(Codec::new(&[8; 32]).open(&bytes), Err(PacketError::Tag));
    }

    #[test]
    fn another_version_is_rejected() {
        let codec = codec();
        let mut bytes = codec.seal(&ENVELOPE, &Body::Heartbeat { reply: true }).unwrap();
        bytes[2] = 2;
        let signed = bytes.len() - TAG;
        let tag = codec.mac.clone().chain_update(&bytes[..signed]).finalize().into_bytes();
        bytes[signed..].copy_from_slice(&tag[..TAG]);
        assert_eq!(codec.open(&bytes), Err(PacketError::Version));
    }

    #[test]
    fn oversized_datagrams_are_rejected() {
        let largest = Body::Gossip(vec![0; MAX_GOSSIP]);
        assert!(codec().seal(&ENVELOPE, &largest).unwrap().len() <= MAX_DATAGRAM);
        let larger = Body::Gossip(vec![0; MAX_DATAGRAM]);
        assert!(matches!(codec().seal(&ENVELOPE, &larger), Err(PacketError::TooLarge(_))));
        assert_eq!(codec().open(&[0; MAX_DATAGRAM + 1]), Err(PacketError::Size(MAX_DATAGRAM + 1)));
    }

    #[test]
    fn trailing_bytes_are_refused_even_when_signed() {
        let codec = codec();
        let mut bytes = codec.seal(&ENVELOPE, &Body::Heartbeat { reply: true }).unwrap();
        bytes.truncate(bytes.len() - TAG);
        bytes.push(0);
        let tag = codec.mac.clone().chain_update(&bytes).finalize().into_bytes();
        bytes.extend_from_slice(&tag[..TAG]);
        assert_eq!(codec.open(&bytes), Err(PacketError::Body));
    }

    #[test]
    fn sizes_are_those_of_postcard() {
        for number in [0, 127, 128, 16_383, 16_384, u64::from(u32::MAX), u64::MAX] {
            assert_eq!(varint_len(number), postcard::to_vec(&number).unwrap().len(), "{number}");
        }
    }

    proptest! {
        #[test]
        fn seal_and_open_round_trip(body in bodies(), words in any::<[u64; 4]>()) {
            let [from, to, incarnation, sequence] = words;
            let envelope = Envelope { from: NodeId(from), to: NodeId(to), incarnation, sequence };
            let bytes = codec().seal(&envelope, &body).unwrap();
            prop_assert!(bytes.len() <= MAX_DATAGRAM);
            prop_assert_eq!(codec().open(&bytes), Ok((envelope, body)));
        }

        #[test]
        fn arbitrary_bytes_are_refused(bytes in proptest::collection::vec(any::<u8>(), 0..1400)) {
            prop_assert!(codec().open(&bytes).is_err());
        }

        /// A newer or faulty peer can send anything with a valid tag.
        #[test]
        fn arbitrary_signed_bodies_do_not_panic(body in proptest::collection::vec(any::<u8>(), 1..MAX_BODY)) {
            let codec = codec();
            let mut bytes = MAGIC.to_vec();
            bytes.extend_from_slice(&[0; HEADER - 4]);
            bytes.extend_from_slice(&body);
            let tag = codec.mac.clone().chain_update(&bytes).finalize().into_bytes();
            bytes.extend_from_slice(&tag[..TAG]);
            let _ = codec.open(&bytes);
        }

        #[test]
        fn a_flipped_bit_or_a_cut_is_noticed(body in bodies(), at in any::<prop::sample::Index>(), bit in 0..8_u8) {
            let bytes = codec().seal(&ENVELOPE, &body).unwrap();
            let mut flipped = bytes.clone();
            flipped[at.index(bytes.len())] ^= 1 << bit;
            prop_assert!(codec().open(&flipped).is_err());
            prop_assert!(codec().open(&bytes[..at.index(bytes.len())]).is_err());
        }
    }
}
