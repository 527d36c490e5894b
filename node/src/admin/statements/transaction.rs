//! Transaction control, accepted because drivers send it. Statements take effect immediately and cannot be
//! rolled back.

use super::Spec;
use crate::admin::error::AdminError;
use crate::admin::language::cursor::Phrase;
use crate::admin::result::{Answer, Column};
use crate::admin::statement::{Order, Session};
use std::sync::Arc;

const fn spec(words: &'static [&'static str], parse: Parse) -> Spec {
    Spec { words, syntax: words[0], help: "", example: "", parse }
}

type Parse = fn(&mut Phrase<'_>) -> Result<Arc<dyn Order>, AdminError>;

pub const BEGIN: Spec = spec(&["BEGIN"], |cursor| word(cursor, Answer::Begin));
pub const START: Spec = spec(&["START", "TRANSACTION"], |cursor| word(cursor, Answer::Begin));
pub const COMMIT: Spec = spec(&["COMMIT"], |cursor| word(cursor, Answer::End("COMMIT")));
pub const END: Spec = spec(&["END"], |cursor| word(cursor, Answer::End("COMMIT")));
pub const ROLLBACK: Spec = spec(&["ROLLBACK"], |cursor| word(cursor, Answer::End("ROLLBACK")));
pub const ABORT: Spec = spec(&["ABORT"], |cursor| word(cursor, Answer::End("ROLLBACK")));

/// Ignores transaction modes such as `ISOLATION LEVEL`.
fn word(cursor: &mut Phrase<'_>, answer: Answer) -> Result<Arc<dyn Order>, AdminError> {
    while cursor.peek().is_some() {
        cursor.skip();
    }
    Ok(Arc::new(TransactionWord(answer)))
}

#[derive(Debug)]
struct TransactionWord(Answer);

#[async_trait::async_trait]
impl Order for TransactionWord {
    fn columns(&self) -> &'static [Column] {
        &[]
    }

    async fn run(&self, _session: &Session) -> Result<Answer, AdminError> {
        Ok(self.0.clone())
    }
}
