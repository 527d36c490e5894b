//! Rewrites the names of protocol-level statements in SQL EXECUTE and DEALLOCATE.

use super::{Message, NOBODYS_NAME, Output, StatementNames};
use crate::sql::named::{self, Verb};
use std::sync::Arc;

impl StatementNames {
    /// Returns the text with the server's names, or None if nothing changes.
    pub(super) fn rename_in(
        &mut self,
        text: &[u8],
        message: Message<'_>,
        out: &mut Output,
    ) -> Option<Vec<u8>> {
        let has_none = self.named.is_empty()
            && self.sent.is_empty()
            && !text.windows(NOBODYS_NAME.len()).any(|part| part == NOBODYS_NAME);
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
            let mut serial = self.on_its_way(&at.name);
            if let Some(known) = known.as_ref().filter(|_| serial.is_none()) {
                let world = self.world_of(known);
                serial = match self.at_hand(known, &world) {
                    None if message.failed => None,
                    None if message.begins => Some(self.prepare_first(known, &world, message.in_block, out)),
                    // A Parse holds one command, so one insertion suffices. The style must match, except for
                    // DEALLOCATE.
                    None if is_parse
                        && out.head.is_empty()
                        && (at.verb == Verb::Deallocate || Arc::ptr_eq(&world, &self.world)) =>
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
                None if at.name.starts_with(NOBODYS_NAME) => NOBODYS_NAME,
                None => continue,
            };
            renamed.extend_from_slice(&text[copied..at.at.start]);
            renamed.push(b'"');
            renamed.extend_from_slice(name);
            renamed.push(b'"');
            copied = at.at.end;
        }
        if copied == 0 {
            return None;
        }
        renamed.extend_from_slice(&text[copied..]);
        Some(renamed)
    }
}
