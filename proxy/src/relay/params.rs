//! Keeps the client's ParameterStatus values in step with its backend.

use super::{Relay, RelaySide};
use crate::codec::header::c_string;
use crate::protocol::params::Params;
use crate::protocol::settings::ReadingStyle;

impl Relay {
    /// Sends the client those of `params` that differ from what it knows.
    pub fn send_parameter_changes(&mut self, params: Params) {
        if let Some(changes) = self.params.replace(params) {
            self.down.insert(&changes);
        }
    }

    /// Records a forwarded ParameterStatus.
    pub(super) fn note_parameter(&mut self, body: &[u8]) {
        let Some((name, rest)) = c_string(body) else { return };
        let Some((value, _)) = c_string(rest) else { return };
        if self.params.before_transaction.is_none() && !self.tracker.is_idle() {
            self.params.before_transaction = Some(self.params.current.clone());
        }
        if self.params.current.set(name, value) && ReadingStyle::has(name) {
            self.note_style();
        }
    }

    /// Remembers how PostgreSQL reads literals, if that may have changed.
    pub(super) fn note_style(&mut self) {
        if self.role == RelaySide::Entry && !self.params.styled.is(&self.params.current) {
            self.params.styled = self.params.current.clone();
            let style = ReadingStyle::of(&self.params.current);
            if style != *self.tracker.prepared().style() {
                self.executed.has_standard_strings(style.has_standard_strings());
                self.tracker.set_style(style);
                if let Some(naming) = &mut self.pooling.names {
                    naming.restyled(self.tracker.state().settings(), self.tracker.prepared());
                }
            }
        }
    }
}
