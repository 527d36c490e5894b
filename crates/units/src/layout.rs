//! Decides from their names which files of a folder run, and in which order.
//!
//! A folder is refused if the migration tool that it was written for would run other files, or use another order.

use crate::text::lower_case_words;
use std::collections::BTreeSet;

const UNDO_WORDS: [&str; 6] = ["down", "downgrade", "undo", "rollback", "revert", "reverse"];
const FORWARD_WORDS: [&str; 7] = ["up", "upgrade", "do", "apply", "deploy", "forward", "migrate"];
const ARCHIVE_WORDS: [&str; 4] = ["archive", "archived", "old", "rollbacks"];
const OTHER_DIALECTS: [&str; 6] = ["mysql", "mariadb", "sqlite", "sqlite3", "cockroach", "mssql"];
const SQL_EXTENSIONS: [&str; 4] = ["sql", "psql", "pgsql", "ddl"];
/// Notes, pictures, spreadsheets, lock files and backup copies are never migrations.
const IGNORED_EXTENSIONS: [&str; 17] = [
    "md", "txt", "rst", "adoc", "pdf", "png", "svg", "toml", "lock", "sum", "bak", "orig", "old", "disabled",
    "skip", "csv", "tsv",
];

/// Why a folder is refused, with the name of the file that is the cause.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LayoutFault<'a> {
    pub name: &'a str,
    pub cause: String,
}

/// Numbers count by their value, so 9 comes before 10.
pub(crate) fn order(name: &str) -> Vec<(String, usize, String)> {
    let lower = name.to_lowercase();
    let mut parts = Vec::new();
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

pub(crate) fn is_ignored_folder(name: &str) -> bool {
    let word = name.trim_matches('_').to_lowercase();
    name.starts_with('.') || UNDO_WORDS.contains(&word.as_str()) || ARCHIVE_WORDS.contains(&word.as_str())
}

fn is_ignored_file(name: &str) -> bool {
    let name = name.to_lowercase();
    let extension = name.rsplit('.').next().unwrap_or_default();
    name.starts_with('.')
        || name.ends_with(['~', '#'])
        || name.ends_with(".down.sql")
        // Drizzle keeps a description of the schema for each migration.
        || name.ends_with("snapshot.json")
        || name == "readme"
        || (IGNORED_EXTENSIONS.contains(&extension) && !name.ends_with(".sql.txt"))
}

fn has_sql_extension(name: &str) -> bool {
    name.to_lowercase().split('.').skip(1).any(|part| SQL_EXTENSIONS.contains(&part))
}

/// Whether the file holds SQL, or is numbered as a migration in another language would be.
pub(crate) fn looks_like_script(name: &str) -> bool {
    let is_numbered =
        name.trim_start_matches(['V', 'v', 'm']).starts_with(|first: char| first.is_ascii_digit());
    !is_ignored_file(name) && (is_numbered || has_sql_extension(name))
}

fn stem(name: &str) -> &str {
    name.rsplit_once('.').map_or(name, |(stem, _)| stem)
}

/// Returns the version in a name such as `V1_2__orders.sql`, whose prefix is `V`.
fn flyway_version(name: &str, prefix: char) -> Option<Vec<u128>> {
    let version = stem(name).strip_prefix(prefix)?.split("__").next()?;
    version.split(['.', '_']).map(|number| number.parse().ok()).collect()
}

fn is_flyway_callback(name: &str) -> bool {
    let event = name.strip_prefix("before").or_else(|| name.strip_prefix("after"));
    event.is_some_and(|event| event.starts_with(char::is_uppercase))
}

fn check_flyway<'a>(scripts: &[&'a str]) -> Result<(), LayoutFault<'a>> {
    let versioned =
        Vec::from_iter(scripts.iter().filter_map(|&name| Some((flyway_version(name, 'V')?, name))));
    let Some((lowest, _)) = versioned.iter().min() else { return Ok(()) };
    for &name in scripts {
        let cause = if name.starts_with("R__") || is_flyway_callback(name) {
            "Flyway runs this file repeatedly, but Quorate would run it once, before all versions\n\
             hint: rename it as the next version, or move it out of the folder"
        } else if flyway_version(name, 'B').is_some_and(|baseline| baseline >= *lowest) {
            "this Flyway baseline replaces earlier versions, but Quorate would run those too\n\
             hint: move it out of the folder"
        } else {
            continue;
        };
        return Err(LayoutFault { name, cause: cause.to_owned() });
    }
    match versioned.windows(2).find(|pair| pair[0].0 > pair[1].0) {
        Some(pair) => Err(LayoutFault {
            name: pair[0].1,
            cause: format!(
                "this file would run before {}, which has a lower version\n\
                 hint: write all versions with dots, as in V1.1__name.sql",
                pair[1].1
            ),
        }),
        None => Ok(()),
    }
}

/// Whether one of `parts` stands between the dots of the name, or before the first.
fn has_part(name: &str, parts: &[&str]) -> bool {
    name.to_lowercase().split('.').any(|part| parts.contains(&part))
}

fn numbers_at_start(words: &[String]) -> &[String] {
    &words[..words.iter().take_while(|word| word.trim_start_matches('v').parse::<u128>().is_ok()).count()]
}

/// `all` has the words of each name in the folder. `3_scale_down.sql` is an undo file only beside a counterpart, such as
/// `3_scale_up.sql`, or beside another file with the same number.
fn is_undo_file(name: &str, all: &BTreeSet<Vec<String>>) -> bool {
    let words = lower_case_words(name);
    let has_counterpart = |at: usize| {
        let exists = |middle: &[String]| all.contains(&[&words[..at], middle, &words[at + 1..]].concat());
        exists(&[]) || FORWARD_WORDS.iter().any(|&word| exists(&[word.to_owned()]))
    };
    let number = numbers_at_start(&words);
    let shares_number =
        || !number.is_empty() && all.iter().any(|other| *other != words && numbers_at_start(other) == number);
    flyway_version(name, 'U').is_some()
        || has_part(name, &UNDO_WORDS)
        || (0..words.len())
            .any(|at| UNDO_WORDS.contains(&words[at].as_str()) && (has_counterpart(at) || shares_number()))
}

/// Takes the names of a folder's files, and returns those that run, in their order.
pub(crate) fn select<'a>(names: &[&'a str]) -> Result<Vec<&'a str>, LayoutFault<'a>> {
    let refuse = |name: &'a str, cause: &str| Err(LayoutFault { name, cause: cause.to_owned() });
    let mut names = Vec::from_iter(names.iter().copied().filter(|name| !is_ignored_file(name)));
    names.sort_by_cached_key(|name| (order(name), *name));
    let (scripts, others): (Vec<&str>, Vec<&str>) =
        names.into_iter().partition(|name| name.to_lowercase().ends_with(".sql"));
    for name in others {
        if name.to_lowercase().ends_with(".sql.txt") {
            return refuse(name, "it would not run\nhint: remove the .txt that an editor has added");
        }
        let is_source_of_script = scripts.iter().any(|script| stem(script) == stem(name));
        if scripts.is_empty() || (looks_like_script(name) && !is_source_of_script) {
            return refuse(
                name,
                "this file would be ignored, because only files that end in .sql run\n\
                 hint: write it as such a file, or move it out of the folder",
            );
        }
    }
    let words = BTreeSet::from_iter(scripts.iter().map(|name| lower_case_words(name)));
    for &name in &scripts {
        if is_undo_file(name, &words) {
            return refuse(
                name,
                "this file is named as one that undoes a migration, but Quorate would run it\n\
                 hint: rename it to end in .down.sql, or move it out of the folder; \
                 if it is a forward migration, take the word such as \"down\" or \"reverse\" out of its name",
            );
        }
        if has_part(name, &OTHER_DIALECTS) {
            return refuse(
                name,
                "this file is for another database system, but Quorate would run it\nhint: move it out of the folder",
            );
        }
    }
    check_flyway(&scripts)?;
    Ok(scripts)
}
