//! The bytes of a snapshot. The first one names the format.

pub(crate) mod current;
pub(crate) mod legacy;

use crate::state::MapState;

type EncodeError = postcard::SerializerError<!, !>;
type DecodeError = postcard::DeserializerError<postcard::UnexpectedEnd, !>;

/// Only the debug form of postcard's errors has their cause.
fn undecodable(error: DecodeError) -> String {
    format!("the snapshot cannot be decoded: {error:?}")
}

impl MapState {
    pub(crate) fn encode(&self) -> Result<Vec<u8>, EncodeError> {
        current::encode(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<MapState, String> {
        match bytes.split_first() {
            Some((&current::FORMAT, rest)) => current::decode(rest),
            Some((&format @ (legacy::FIRST..=legacy::LAST), rest)) => {
                legacy::decode(format, rest).map_err(undecodable)
            }
            Some((other, _)) => Err(format!("a snapshot of format {other}, not {}", current::FORMAT)),
            None => Err("an empty snapshot".to_owned()),
        }
    }
}
