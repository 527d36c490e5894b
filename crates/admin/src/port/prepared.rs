//! Bounds what an admin session has prepared and bound, since pgwire keeps all of it.

use pgwire::messages::PgWireFrontendMessage;
use pgwire::messages::extendedquery::{TARGET_TYPE_BYTE_PORTAL, TARGET_TYPE_BYTE_STATEMENT};
use std::collections::BTreeMap;

const MAX_BYTES: usize = 8 << 20;
const MAX_NAMES: usize = 1_000;

/// The bytes of each statement and portal.
#[derive(Default)]
pub struct PreparedBytes(BTreeMap<(u8, String), usize>);

impl PreparedBytes {
    /// Whether the session stays within its limits with this message.
    pub fn admits(&mut self, message: &PgWireFrontendMessage) -> bool {
        let key = |kind, name: &Option<String>| (kind, name.clone().unwrap_or_default());
        let (key, bytes) = match message {
            PgWireFrontendMessage::Parse(parse) => {
                (key(TARGET_TYPE_BYTE_STATEMENT, &parse.name), parse.query.len())
            }
            PgWireFrontendMessage::Bind(bind) => {
                // A portal keeps its statement, also when that is closed.
                let statement = self.0.get(&key(TARGET_TYPE_BYTE_STATEMENT, &bind.statement_name));
                let values = bind
                    .parameters
                    .iter()
                    .map(|value| size_of_val(value) + value.as_ref().map_or(0, |v| v.len()));
                let formats = 2 * (bind.parameter_format_codes.len() + bind.result_column_format_codes.len());
                (
                    key(TARGET_TYPE_BYTE_PORTAL, &bind.portal_name),
                    statement.unwrap_or(&0) + values.sum::<usize>() + formats,
                )
            }
            PgWireFrontendMessage::Close(close) => {
                self.0.remove(&key(close.target_type, &close.name));
                return true;
            }
            _ => return true,
        };
        let bytes = bytes + key.1.len();
        self.0.insert(key, bytes);
        self.0.len() <= MAX_NAMES && self.0.values().sum::<usize>() <= MAX_BYTES
    }
}
