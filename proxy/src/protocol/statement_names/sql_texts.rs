//! Rewrites the names of protocol-level statements in SQL EXECUTE and DEALLOCATE.

use super::{MessageToRewrite, RewriteBuffer, StatementNames, UNUSED_NAME};
use crate::sql::named::{self, Verb};
use quorate_sql::quote::push_identifier;
use std::sync::Arc;

impl StatementNames {
    /// Returns the text with the server's names, or None if nothing changes.
    pub(super) fn rename_in(
        &mut self,
        text: &[u8],
        message: MessageToRewrite<'_>,
        out: &mut RewriteBuffer,
    ) -> Option<Vec<u8>> {
        let has_none = self.named.is_empty()
            && self.sent.is_empty()
            && !text.windows(UNUSED_NAME.len()).any(|part| part == UNUSED_NAME);
        if has_none || !named::may_name(text, text.contains(&b';')) {
            return None;
        }
        let is_parse = message.seen.first() == Some(&b'P');
        let mut renamed = Vec::new();
        let mut copied = 0;
        for at in named::statements(text).into_iter().filter_map(|statement| statement.named) {
            if at.verb == Verb::Prepare {
                continue;
            }
            let known = self.named.get(&at.name).cloned();
            let mut serial = self.serial_in_flight(&at.name);
            if let Some(known) = known.as_ref().filter(|_| serial.is_none()) {
                let world = self.plan_settings_of(known);
                serial = match self.copy_on_server(known, &world).map(|copy| copy.serial) {
                    None if message.failed => None,
                    None if message.begins => Some(self.prepare_first(known, &world, message.in_block, out)),
                    // A Parse holds one command, so one insertion suffices. The style must match, except for
                    // DEALLOCATE.
                    None if is_parse
                        && out.head.is_empty()
                        && (at.verb == Verb::Deallocate || Arc::ptr_eq(&world, &self.plan_settings)) =>
                    {
                        Some(self.prepare_behind(known, message.parses, out))
                    }
                    at_hand => at_hand,
                };
            }
            if at.verb == Verb::Deallocate {
                self.deallocated.push_back((message.parses, serial.map(|serial| (at.name.clone(), serial))));
            }
            let name = serial.map(|serial| serial.name());
            let name = match &name {
                Some(name) => &name[..],
                // Another client's statement.
                None if at.name.starts_with(UNUSED_NAME) => UNUSED_NAME,
                None => continue,
            };
            renamed.extend_from_slice(&text[copied..at.at.start]);
            push_identifier(&mut renamed, name);
            copied = at.at.end;
        }
        if copied == 0 {
            return None;
        }
        renamed.extend_from_slice(&text[copied..]);
        Some(renamed)
    }
}
