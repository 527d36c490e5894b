//! The ParameterStatus values that a client knows. After a change of backend it receives only the
//! differences.

use super::interner::Interner;
use crate::codec::reply::parameter_status;
use std::cell::RefCell;
use std::sync::Arc;

thread_local! {
    static INTERNER: RefCell<Interner<Vec<(Bytes, Bytes)>>> = RefCell::default();
}

/// Copy on write, because most sessions and servers have the same values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Params(Arc<Vec<(Bytes, Bytes)>>);

/// Immutable, so it needs no spare capacity.
type Bytes = Box<[u8]>;

/// PostgreSQL 18 reports 16; extensions may add some. More are passed on and not remembered.
const MAX_PARAMS: usize = 64;

impl Params {
    /// Returns whether the value changed.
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

    pub fn intern(&mut self) {
        INTERNER.with_borrow_mut(|interner| interner.intern(&mut self.0));
    }

    /// Whether both are the same memory.
    pub fn is(&self, other: &Params) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// The parameters as one client knows them.
#[derive(Debug, Default)]
pub struct ClientParams {
    pub current: Params,
    /// The values before the open transaction or request changed them. A loss restores these.
    pub before_transaction: Option<Params>,
    /// The values from which the reading style was last derived.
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
        // Equal parameters then share an address, so the backend's next client on this worker need not compare them.
        self.current.intern();
        Some(changes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_are_reported() {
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
