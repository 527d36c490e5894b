//! Parses `set_config` calls for the setting's name and scope.

use super::TextState;
use crate::effects::{Effects, add, add_name};
use crate::settings::{MAX_NAME, SEED, is_name};
use crate::words::WordClass;

/// A call whose arguments are being read.
#[derive(Clone, Debug)]
pub(super) struct SetConfigCall {
    /// Parenthesis depth of the arguments.
    depth: u32,
    argument: u32,
    name: Name,
    /// Whether the third argument is exactly `true`; `None` before it is read.
    local: Option<bool>,
}

#[derive(Clone, Debug)]
enum Name {
    Missing,
    Literal(Vec<u8>),
    Parameter(u16),
    Composed,
}

/// A token within an argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Argument {
    True,
    Parameter(u16),
    /// A part of `::text`.
    Cast,
    Other,
}

impl TextState {
    pub(super) fn is_calling(&self) -> bool {
        !self.calls.is_empty() || self.current.before == WordClass::SetConfig
    }

    pub(super) fn begin_call(&mut self) {
        self.calls.push(SetConfigCall {
            depth: self.current.depth,
            argument: 0,
            name: Name::Missing,
            local: None,
        });
    }

    /// Whether a comma or parenthesis at this depth belongs to the innermost call.
    pub(super) fn is_in_call(&self) -> bool {
        self.calls.last().is_some_and(|call| call.depth == self.current.depth)
    }

    pub(super) fn next_argument(&mut self) {
        if let Some(call) = self.calls.last_mut() {
            call.argument += 1;
        }
    }

    pub(super) fn argument_token(&mut self, argument: Argument) {
        let inside = self.is_in_call();
        let Some(call) = self.calls.last_mut() else { return };
        match call.argument {
            0 => match (&call.name, argument) {
                (Name::Missing, Argument::Parameter(number)) if inside => call.name = Name::Parameter(number),
                (Name::Literal(_) | Name::Parameter(_), Argument::Cast) if inside => {}
                _ => call.name = Name::Composed,
            },
            2 => call.local = Some(call.local.is_none() && argument == Argument::True && inside),
            _ => {}
        }
    }

    /// Handles the start of a literal. Returns whether it is the setting's name.
    pub(super) fn argument_literal(&mut self) -> bool {
        let is_first = self.is_in_call()
            && self.calls.last().is_some_and(|c| c.argument == 0 && matches!(c.name, Name::Missing));
        if !is_first {
            self.argument_token(Argument::Other);
        } else if let Some(call) = self.calls.last_mut() {
            call.name = Name::Literal(Vec::new());
        }
        is_first
    }

    pub(super) fn name_setting(&mut self, part: &[u8]) {
        let Some(call) = self.calls.last_mut() else { return };
        match &mut call.name {
            Name::Literal(name) if name.len() + part.len() <= MAX_NAME => name.extend_from_slice(part),
            name => *name = Name::Composed,
        }
    }

    pub(super) fn end_call(&mut self) {
        let Some(call) = self.calls.pop() else { return };
        let local = call.local == Some(true) && call.argument == 2;
        match call.name {
            Name::Literal(name) if is_name(&name) => self.record_setting(&name.to_ascii_lowercase(), local),
            Name::Parameter(number) if number > 0 && !self.mode.body => {
                add(&mut self.reading.named_by, number - 1);
                self.current.any = self.current.any.with(Effects::SETTINGS);
            }
            _ => self.current.any = self.current.any.with(Effects::ANY_SETTING),
        }
    }

    /// Records a change of a setting, for the transaction if `local`, else for the session.
    pub(super) fn record_setting(&mut self, name: &[u8], local: bool) {
        if name == SEED {
            self.current.any = self.current.any.with(Effects::RANDOM);
            return;
        }
        let reading = &mut self.reading;
        let mut known = !name.contains(&b'.') || add_name(&mut reading.placeholders, name);
        if !local {
            known &= add_name(&mut reading.settings, name);
            self.current.any = self.current.any.with(Effects::SETTINGS);
        }
        if !known {
            reading.effects = reading.effects.with(Effects::ANY_SETTING);
        }
    }
}
