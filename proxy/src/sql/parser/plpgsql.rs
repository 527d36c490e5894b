//! PL/pgSQL bodies: finds where statements begin and which of them are not SQL.

use super::Reader;
use super::dynamic::Composed;
use crate::sql::Effects;
use crate::sql::statement::{At, Statement};
use crate::sql::words::Word;

impl Reader<'_> {
    /// Handles the first word of a PL/pgSQL statement.
    pub(super) fn step(&mut self, word: Word) {
        let s = &mut *self.statements;
        let at = match word {
            Word::Begin => {
                s.declares = false;
                At::Start
            }
            _ if s.declares => At::Names,
            Word::Declare => {
                s.declares = true;
                At::Start
            }
            Word::Then | Word::Loop => At::Start,
            // Closes a block, or a cursor of this transaction.
            Word::Finish | Word::Close => At::Rest,
            Word::Step | Word::Case | Word::Plain => At::Names,
            Word::Execute => {
                self.begin_composed();
                At::Composed
            }
            word if is_command(word) => return self.command(word),
            _ => At::Variable,
        };
        let s = &mut *self.statements;
        s.now.at = at;
        s.now.command = if at == At::Rest { Word::Harmless } else { Word::Query };
    }

    /// Handles punctuation after the first word of a PL/pgSQL statement. Returns whether it starts an
    /// assignment.
    pub(super) fn is_assigned(&mut self, byte: u8) -> bool {
        let s = &mut *self.statements;
        let assigned = s.manner.block && s.now.words == 0 && matches!(byte, b':' | b'=' | b'.' | b'[');
        if assigned {
            s.now = Statement { at: At::Names, command: Word::Query, ..Statement::default() };
            s.head.clear();
        }
        assigned
    }

    /// Whether a new statement begins after this word.
    pub(super) fn begins_another(&mut self, word: Word) -> bool {
        let s = &mut *self.statements;
        s.manner.block && s.now.blocks == 0 && s.now.depth == 0 && matches!(word, Word::Then | Word::Loop)
    }

    pub(super) fn begin_composed(&mut self) {
        let s = &mut *self.statements;
        let depth = s.now.depth;
        s.composed = s.manner.within().map(|manner| Box::new(Composed::new(manner, depth)));
        if s.composed.is_none() {
            s.now.any = Effects::UNKNOWN;
        }
        s.now.at = At::Composed;
    }

    /// Finishes the dynamic SQL text and adds its effects.
    pub(super) fn end_composed(&mut self) {
        if let Some(composed) = self.statements.composed.take() {
            let text = composed.finish(self.catalog);
            self.statements.take(text);
        }
        if self.statements.now.at == At::Composed {
            self.statements.now.at = At::Names;
        }
    }
}

/// Whether an SQL statement can begin with this word.
fn is_command(word: Word) -> bool {
    !matches!(
        word,
        Word::Other
            | Word::Function(_)
            | Word::SetConfig
            | Word::PgSettings
            | Word::Into
            | Word::Temporary
            | Word::Hold
            | Word::Without
            | Word::Index
            | Word::View
            | Word::Extension
            | Word::Local
            | Word::Atomic
            | Word::Default
            | Word::True
            | Word::Serial
            | Word::Derived
            | Word::Prepared
            | Word::Using
            | Word::Language
    )
}
