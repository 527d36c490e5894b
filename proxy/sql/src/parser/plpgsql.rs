//! PL/pgSQL bodies: finds where statements begin and which of them are not SQL.

use super::EffectParser;
use super::dynamic::DynamicSql;
use crate::Effects;
use crate::statement::{StatementPart, StatementState};
use crate::words::WordClass;

impl EffectParser<'_> {
    /// Handles the first word of a PL/pgSQL statement.
    pub(super) fn plpgsql_statement(&mut self, word: WordClass) {
        let s = &mut *self.statements;
        let at = match word {
            WordClass::Begin => {
                s.declares = false;
                StatementPart::Start
            }
            _ if s.declares => StatementPart::Names,
            WordClass::Declare => {
                s.declares = true;
                StatementPart::Start
            }
            WordClass::Then | WordClass::Loop => StatementPart::Start,
            // Closes a block, or a cursor of this transaction.
            WordClass::Finish | WordClass::Close => StatementPart::Rest,
            WordClass::Step | WordClass::Case | WordClass::Plain => StatementPart::Names,
            WordClass::Execute => {
                self.begin_composed();
                StatementPart::Composed
            }
            word if is_command(word) => return self.command(word),
            _ => StatementPart::Variable,
        };
        let s = &mut *self.statements;
        s.current.at = at;
        s.current.command = if at == StatementPart::Rest { WordClass::Harmless } else { WordClass::Query };
    }

    /// Handles punctuation after the first word of a PL/pgSQL statement. Returns whether it starts an
    /// assignment.
    pub(super) fn is_assigned(&mut self, byte: u8) -> bool {
        let s = &mut *self.statements;
        let assigned = s.mode.plpgsql && s.current.words == 0 && matches!(byte, b':' | b'=' | b'.' | b'[');
        if assigned {
            s.current = StatementState {
                at: StatementPart::Names,
                command: WordClass::Query,
                ..StatementState::default()
            };
            s.head.clear();
        }
        assigned
    }

    /// Whether a new statement begins after this word.
    pub(super) fn begins_another(&mut self, word: WordClass) -> bool {
        let s = &mut *self.statements;
        s.mode.plpgsql
            && s.current.blocks == 0
            && s.current.depth == 0
            && matches!(word, WordClass::Then | WordClass::Loop)
    }

    pub(super) fn begin_composed(&mut self) {
        let s = &mut *self.statements;
        let depth = s.current.depth;
        s.composed = s.mode.nested().map(|manner| Box::new(DynamicSql::new(manner, depth)));
        if s.composed.is_none() {
            s.current.any = Effects::UNKNOWN;
        }
        s.current.at = StatementPart::Composed;
    }

    /// Finishes the dynamic SQL text and adds its effects.
    pub(super) fn end_composed(&mut self) {
        if let Some(composed) = self.statements.composed.take() {
            let text = composed.finish(self.catalog);
            self.statements.merge(text);
        }
        if self.statements.current.at == StatementPart::Composed {
            self.statements.current.at = StatementPart::Names;
        }
    }
}

/// Whether an SQL statement can begin with this word.
fn is_command(word: WordClass) -> bool {
    !matches!(
        word,
        WordClass::Other
            | WordClass::Function(_)
            | WordClass::SetConfig
            | WordClass::PgSettings
            | WordClass::Into
            | WordClass::Temporary
            | WordClass::Hold
            | WordClass::Without
            | WordClass::Index
            | WordClass::View
            | WordClass::Extension
            | WordClass::Local
            | WordClass::Atomic
            | WordClass::Default
            | WordClass::True
            | WordClass::Serial
            | WordClass::Derived
            | WordClass::Prepared
            | WordClass::Using
            | WordClass::Language
    )
}
