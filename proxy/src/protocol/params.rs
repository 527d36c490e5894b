//! The server's parameters that a client was told of: when a session moves, only what is different is told again.

use crate::codec::reply::parameter_status;
use std::sync::Arc;

/// Shared by all who know the same: sessions and servers of one kind mostly do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Params(Arc<Vec<(Bytes, Bytes)>>);

/// Never changed in place: no capacity to spare.
type Bytes = Box<[u8]>;

/// PostgreSQL 18 reports 16; extensions may add some. More are passed on and not remembered.
const MAX_PARAMS: usize = 64;

impl Params {
    /// True when that is not the value known before.
    pub fn set(&mut self, name: &[u8], value: &[u8]) -> bool {
        match self.0.iter().position(|(known, _)| **known == *name) {
            Some(at) if *self.0[at].1 == *value => false,
            Some(at) => {
                Arc::make_mut(&mut self.0)[at].1 = value.into();
                true
            }
            None => {
                if self.0.len() < MAX_PARAMS {
                    Arc::make_mut(&mut self.0).push((name.into(), value.into()));
                }
                true
            }
        }
    }

    pub fn get(&self, name: &[u8]) -> Option<&[u8]> {
        self.0.iter().find(|(known, _)| **known == *name).map(|(_, value)| &**value)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.0.iter().map(|(name, value)| (&**name, &**value))
    }

    /// Whether both are the same memory.
    pub fn is(&self, other: &Params) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// The parameters as one client knows them.
#[derive(Debug, Default)]
pub struct ClientParams {
    /// What the client was told of the server's parameters.
    pub current: Params,
    /// The same before the transaction that is open, or the request, changed some: a loss takes that back.
    pub before_transaction: Option<Params>,
    /// As what the server's parameters were last known, for how literals are read.
    pub styled: Params,
}

impl ClientParams {
    /// Adopts `params` and returns ParameterStatus messages for the differences.
    pub fn replace(&mut self, params: Params) -> Option<Vec<u8>> {
        if self.current.is(&params) {
            return None;
        }
        let mut changes = Vec::new();
        for (name, value) in params.iter() {
            if self.current.set(name, value) {
                parameter_status(&mut changes, name, value);
            }
        }
        if self.current == params {
            // One copy for all who know the same.
            self.current = params;
        }
        Some(changes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_are_told() {
        let mut params = Params::default();
        assert!(params.set(b"TimeZone", b"UTC"));
        assert!(!params.set(b"TimeZone", b"UTC"));
        let other = params.clone();
        assert!(params.is(&other));
        assert!(params.set(b"TimeZone", b"CET"));
        assert!(!params.is(&other) && params != other);
        assert_eq!(other.iter().collect::<Vec<_>>(), [(&b"TimeZone"[..], &b"UTC"[..])]);
    }
}
