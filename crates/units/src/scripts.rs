//! A database's SQL files: its migrations in their order, its first data and its check.

use crate::directives;
use crate::script::{ScriptStatement, split_with_comments};
use crate::text::LineFault;
use sha2::{Digest, Sha256};

/// A line of a migration whose statements cannot run in a transaction.
const NO_TRANSACTION: &str = "-- quorate: no transaction";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptFile {
    /// Without its folder.
    pub name: String,
    /// Of the decoded text, so that it is the same on every system.
    pub checksum: String,
    pub statements: Vec<ScriptStatement>,
    pub has_transaction: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DatabaseScripts {
    pub migrations: Vec<ScriptFile>,
    pub data: Vec<ScriptFile>,
    pub check: Vec<ScriptFile>,
}

pub(crate) fn digest<'a>(parts: impl IntoIterator<Item = &'a str>) -> String {
    let hash = parts.into_iter().fold(Sha256::new(), |hash, part| hash.chain_update(part).chain_update([0]));
    hex::encode(&hash.finalize()[..16])
}

fn ends_transaction(statement: &ScriptStatement) -> bool {
    let is_of_savepoint = statement.words.iter().any(|word| word == "to");
    ["begin", "start", "commit", "end", "abort", "rollback"].iter().any(|word| statement.begins(&[word]))
        && !is_of_savepoint
        || statement.begins(&["prepare", "transaction"])
}

fn changes_index_concurrently(statement: &ScriptStatement) -> bool {
    statement.begins(&["create", "index", "concurrently"])
        || statement.begins(&["create", "unique", "index", "concurrently"])
        || statement.begins(&["drop", "index", "concurrently"])
}

impl ScriptFile {
    pub fn parse(name: &str, text: &str, parameters: &[&str]) -> Result<ScriptFile, LineFault> {
        let (mut statements, comments) = split_with_comments(text)?;
        directives::check(&comments, &statements)?;
        let has_transaction = !text.lines().any(|line| line.trim().eq_ignore_ascii_case(NO_TRANSACTION));
        // The file's own transaction is the one that it gets anyway.
        if let [first, .., last] = &statements[..]
            && has_transaction
            && (first.begins(&["begin"]) || first.begins(&["start"]))
            && first.words.len() <= 2
            && (last.words == ["commit"] || last.words == ["end"])
        {
            statements.pop();
            statements.remove(0);
        }
        for statement in &statements {
            let fault = |cause: String| Err(LineFault { line: statement.line, cause });
            if ends_transaction(statement) {
                return fault(
                    "a file is one transaction\nhint: leave BEGIN and COMMIT out, or split the file"
                        .to_owned(),
                );
            }
            if has_transaction && changes_index_concurrently(statement) {
                return fault(format!(
                    "this statement cannot run in a transaction\nhint: give it a migration of its own, with the line {NO_TRANSACTION:?}"
                ));
            }
            if let Some(unknown) = statement.parameters().find(|name| !parameters.contains(name)) {
                return fault(format!(
                    "the unit has no parameter {unknown}\nhint: it has {}",
                    parameters.join(", ")
                ));
            }
        }
        Ok(ScriptFile {
            name: name.to_owned(),
            checksum: digest([text.trim_end()]),
            statements,
            has_transaction,
        })
    }
}
