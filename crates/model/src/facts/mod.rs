//! Named values that the map holds for the cluster, for each node and for each database.
//!
//! They are text, so a later release adds a name without a new storage format. Readers ignore unknown names.

pub mod travel;

use crate::DatabaseId;
use std::collections::BTreeMap;
use std::marker::PhantomData;

pub type Facts = BTreeMap<String, String>;

/// The limit for all names and values of one node, of one database or of the cluster.
pub const MAX_FACTS_BYTES: usize = 16 * 1024;

/// Of a database that is created with fewer replicas than it should have.
pub const WANTED_COPIES: FactKey<u64> = FactKey::for_database("wanted_copies");

/// The name of a fact, with the type of its value.
pub struct FactKey<T>(pub &'static str, PhantomData<T>);

/// A value's stored text.
pub trait FactValue: Sized {
    fn read(text: &str) -> Option<Self>;
    fn text(self) -> String;
}

impl<T: FactValue> FactKey<T> {
    #[deprecated(note = "use `for_database` or `for_node`")]
    pub const fn new(name: &'static str) -> FactKey<T> {
        FactKey(name, PhantomData)
    }

    /// The name needs a rule in [`travel`].
    pub const fn for_database(name: &'static str) -> FactKey<T> {
        FactKey(travel::with_rule(name), PhantomData)
    }

    pub const fn for_node(name: &'static str) -> FactKey<T> {
        FactKey(name, PhantomData)
    }

    pub fn of(&self, facts: Option<&Facts>) -> Option<T> {
        T::read(facts?.get(self.0)?)
    }

    pub fn entry(&self, value: T) -> (String, String) {
        (self.0.to_owned(), value.text())
    }
}

macro_rules! fact_values {
    ($($of:ty: $read:expr, $text:expr;)*) => {$(
        impl FactValue for $of {
            fn read(text: &str) -> Option<Self> {
                $read(text)
            }

            fn text(self) -> String {
                $text(self)
            }
        }
    )*};
}

fact_values! {
    // The empty text removes a fact.
    bool: |_| Some(true), |is_set| if is_set { "yes" } else { "" }.to_owned();
    u64: |text: &str| text.parse().ok(), |number: u64| number.to_string();
    DatabaseId: |text| u64::read(text).map(DatabaseId), |id: DatabaseId| id.0.text();
}
