//! Encoding of the connection preface, requests and responses.
//!
//! ```text
//! preface := version u8 (1), purpose u8 (0: rpc, 254: one call, 255: many streams, else the kind of stream), hello bytes
//! hello   := for calls and many streams: the id of the caller's cluster, u128 big-endian, or nothing if it has none yet
//! reply   := empty when accepted, else the refusal's text
//! call    := tag u8 (1), id u64 big-endian, service u8, body
//! answer  := tag u8 (2: result, 3: fault), id u64 big-endian, body
//! ```

use crate::{Service, StreamKind};
use bytes::{Buf, Bytes};
use quorate_model::ClusterId;

pub(crate) const VERSION: u8 = 1;
/// Maximum size of a preface, including a stream's hello.
pub(crate) const MAX_PREFACE_BYTES: usize = 64 * 1024;
/// Size of a request's header.
pub(crate) const CALL_HEAD_BYTES: usize = 10;

const PURPOSE_RPC: u8 = 0;
const PURPOSE_ONE_CALL: u8 = 254;
const PURPOSE_STREAMS: u8 = u8::MAX;
const TAG_CALL: u8 = 1;
const TAG_RESULT: u8 = 2;
const TAG_FAULT: u8 = 3;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Preface {
    Rpc(Option<ClusterId>),
    /// Multiplexed streams, each of which declares its own kind.
    Streams(Option<ClusterId>),
    Stream(StreamKind, Bytes),
    /// The end of this connection is no hint that the caller has failed. Since 0.10.
    OneCall(Option<ClusterId>),
}

fn id_bytes(cluster: Option<ClusterId>) -> Vec<u8> {
    cluster.map_or_else(Vec::new, |id| id.0.to_be_bytes().to_vec())
}

impl Preface {
    pub(crate) fn encode(&self) -> Vec<u8> {
        match self {
            Preface::Rpc(cluster) => [&[VERSION, PURPOSE_RPC][..], &id_bytes(*cluster)].concat(),
            Preface::OneCall(cluster) => [&[VERSION, PURPOSE_ONE_CALL][..], &id_bytes(*cluster)].concat(),
            Preface::Streams(cluster) => [&[VERSION, PURPOSE_STREAMS][..], &id_bytes(*cluster)].concat(),
            Preface::Stream(kind, hello) => [&[VERSION, *kind as u8][..], hello].concat(),
        }
    }

    /// The cluster that the sender claims to belong to.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        match self {
            Preface::Rpc(cluster) | Preface::OneCall(cluster) | Preface::Streams(cluster) => *cluster,
            Preface::Stream(..) => None,
        }
    }

    pub(crate) fn decode(mut frame: Bytes) -> Result<Self, String> {
        let (Ok(version), Ok(purpose)) = (frame.try_get_u8(), frame.try_get_u8()) else {
            return Err("the preface is too short".to_owned());
        };
        if version != VERSION {
            return Err(format!("protocol version {version} is not spoken here, only {VERSION}"));
        }
        match purpose {
            PURPOSE_RPC => return Ok(Preface::Rpc(frame.try_get_u128().ok().map(ClusterId))),
            PURPOSE_ONE_CALL => return Ok(Preface::OneCall(frame.try_get_u128().ok().map(ClusterId))),
            PURPOSE_STREAMS => return Ok(Preface::Streams(frame.try_get_u128().ok().map(ClusterId))),
            _ => {}
        }
        match StreamKind::from_wire(purpose) {
            Some(kind) => Ok(Preface::Stream(kind, frame)),
            None => Err(format!("streams of kind {purpose} are not known here")),
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RpcRequest {
    pub(crate) id: u64,
    /// `None` for a service that this version does not know.
    pub(crate) service: Option<Service>,
    pub(crate) body: Bytes,
}

impl RpcRequest {
    pub(crate) fn head(id: u64, service: Service) -> [u8; CALL_HEAD_BYTES] {
        let mut head = [0; CALL_HEAD_BYTES];
        head[0] = TAG_CALL;
        head[1..9].copy_from_slice(&id.to_be_bytes());
        head[9] = service as u8;
        head
    }

    pub(crate) fn decode(mut frame: Bytes) -> Option<Self> {
        if frame.try_get_u8().ok()? != TAG_CALL {
            return None;
        }
        let id = frame.try_get_u64().ok()?;
        let service = Service::from_wire(frame.try_get_u8().ok()?);
        Some(RpcRequest { id, service, body: frame })
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RpcResponse {
    pub(crate) id: u64,
    /// `Err` holds the handler's error text.
    pub(crate) result: Result<Bytes, String>,
}

impl RpcResponse {
    pub(crate) fn head(id: u64, is_fault: bool) -> [u8; 9] {
        let mut head = [0; 9];
        head[0] = if is_fault { TAG_FAULT } else { TAG_RESULT };
        head[1..9].copy_from_slice(&id.to_be_bytes());
        head
    }

    pub(crate) fn decode(mut frame: Bytes) -> Option<Self> {
        let tag = frame.try_get_u8().ok()?;
        let id = frame.try_get_u64().ok()?;
        let result = match tag {
            TAG_RESULT => Ok(frame),
            TAG_FAULT => Err(String::from_utf8_lossy(&frame).into_owned()),
            _ => return None,
        };
        Some(RpcResponse { id, result })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefaces_survive_the_wire() {
        for preface in [
            Preface::Rpc(None),
            Preface::OneCall(Some(ClusterId(7))),
            Preface::Streams(Some(ClusterId(7))),
            Preface::Stream(StreamKind::Gate, Bytes::from_static(b"d7")),
            Preface::Stream(StreamKind::Tunnel, Bytes::new()),
        ] {
            assert_eq!(Preface::decode(preface.encode().into()), Ok(preface));
        }
        assert!(Preface::decode(Bytes::from_static(&[2, 0])).is_err());
        assert!(Preface::decode(Bytes::from_static(&[1, 99])).is_err());
        assert!(Preface::decode(Bytes::from_static(&[1])).is_err());
    }

    #[test]
    fn calls_and_answers_survive_the_wire() {
        for service in Service::ALL {
            let frame = [&RpcRequest::head(9, service)[..], b"body"].concat();
            let call = RpcRequest { id: 9, service: Some(service), body: Bytes::from_static(b"body") };
            assert_eq!(RpcRequest::decode(frame.into()), Some(call));
        }
        let frame = [&RpcResponse::head(3, true)[..], b"no"].concat();
        assert_eq!(
            RpcResponse::decode(frame.into()),
            Some(RpcResponse { id: 3, result: Err("no".to_owned()) })
        );
        let frame = [&RpcResponse::head(4, false)[..], b"yes"].concat();
        assert_eq!(
            RpcResponse::decode(frame.into()),
            Some(RpcResponse { id: 4, result: Ok(Bytes::from_static(b"yes")) })
        );
        assert_eq!(RpcResponse::decode(Bytes::from_static(&[2, 0])), None);
    }
}
