//! Records that can gain fields.
//!
//! Commands, messages and snapshots are postcard, which knows fields by position only. Inside it, an [`Extensible`] is
//! JSON: a reader ignores fields that it does not know, and `#[serde(default)]` supplies those that are missing.

use serde::de::{DeserializeOwned, Error as _};
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// An older node drops the fields that it does not know, so a new one keeps its default until the map
/// [supports](crate::PartitionMap::supports) its feature.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extensible<T>(pub T);

impl<T: Serialize> Serialize for Extensible<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&serde_json::to_string(&self.0).map_err(S::Error::custom)?)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Extensible<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        /// By its name, the tests of recorded bytes know that the string is JSON.
        #[derive(Deserialize)]
        struct ExtensibleJson(String);
        serde_json::from_str(&ExtensibleJson::deserialize(deserializer)?.0)
            .map(Extensible)
            .map_err(D::Error::custom)
    }
}
