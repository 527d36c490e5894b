//! A database's SQL files: its migrations in their order, its first data and its check.

use crate::script::{ScriptStatement, split};
use crate::text::LineFault;
use crate::{UnitError, read};
use sha2::{Digest, Sha256};
use std::path::Path;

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

impl ScriptFile {
    pub fn parse(name: &str, text: &str, parameters: &[&str]) -> Result<ScriptFile, LineFault> {
        let (mut statements, has_transaction) =
            (split(text)?, !text.lines().any(|line| line.trim().eq_ignore_ascii_case(NO_TRANSACTION)));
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
                    "a file is one transaction; hint: leave BEGIN and COMMIT out, or split the file"
                        .to_owned(),
                );
            }
            if let Some(unknown) = statement.parameters().find(|name| !parameters.contains(name)) {
                return fault(format!(
                    "the unit has no parameter {unknown}; hint: it has {}",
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

/// Numbers count by their value, so 9 comes before 10.
pub(crate) fn order(name: &str) -> Vec<(String, usize, String)> {
    let (lower, mut parts) = (name.to_lowercase(), Vec::new());
    let mut rest = lower.as_str();
    while !rest.is_empty() {
        let (text, after) = rest.split_at(rest.find(|c: char| c.is_ascii_digit()).unwrap_or(rest.len()));
        let (digits, after) =
            after.split_at(after.find(|c: char| !c.is_ascii_digit()).unwrap_or(after.len()));
        let number = digits.trim_start_matches('0');
        // Version 1 comes before 1.1, whatever follows each.
        let is_subversion = text == "." && !digits.is_empty();
        parts.push((
            if is_subversion { "\u{10ffff}" } else { text }.to_owned(),
            number.len(),
            number.to_owned(),
        ));
        rest = after;
    }
    parts
}

/// One file, or the files of a folder that end in `.sql`, but not those that undo a migration.
pub(crate) fn load(path: &Path, parameters: &[&str]) -> Result<Vec<ScriptFile>, UnitError> {
    let mut paths = vec![path.to_owned()];
    if path.is_dir() {
        let entries = path.read_dir().and_then(|all| all.map(|entry| Ok(entry?.path())).collect());
        paths = entries.map_err(|error| UnitError::in_file(path, error))?;
        if let Some(hidden) = paths.iter().find(|path| name_of(path).to_lowercase().ends_with(".sql.txt")) {
            return Err(UnitError::in_file(
                hidden,
                "it would not run; hint: remove the .txt that an editor has added",
            ));
        }
        paths.retain(|path| {
            let name = name_of(path).to_lowercase();
            name.ends_with(".sql") && !name.ends_with(".down.sql") && !name.starts_with('.')
        });
    }
    paths.sort_by_cached_key(|path| (order(&name_of(path)), path.clone()));
    let parse = |path: &std::path::PathBuf| {
        ScriptFile::parse(&name_of(path), &read(path)?, parameters)
            .map_err(|fault| UnitError::in_file(path, fault))
    };
    paths.iter().map(parse).collect()
}

fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}
