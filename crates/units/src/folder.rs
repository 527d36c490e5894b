//! Reads the SQL files at a path that a unit names.

use crate::{ScriptFile, UnitError, layout, read};
use std::path::{Path, PathBuf};

/// The search of subfolders ends after this many entries, since links can form a cycle.
const MAX_SEARCHED: usize = 100_000;

fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn entries(folder: &Path) -> Result<Vec<PathBuf>, UnitError> {
    let listed = folder.read_dir().and_then(|all| all.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> = listed.map_err(|error| UnitError::in_file(folder, error))?;
    paths.sort();
    Ok(paths)
}

/// Refuses a script in the subfolders, unless the unit uses it by one of the paths in `named`.
fn check_subfolders(folder: &Path, mut pending: Vec<PathBuf>, named: &[PathBuf]) -> Result<(), UnitError> {
    pending.reverse();
    for _ in 0..MAX_SEARCHED {
        let Some(path) = pending.pop() else { return Ok(()) };
        if path.canonicalize().is_ok_and(|path| named.contains(&path)) {
            continue;
        }
        let name = name_of(&path);
        if path.is_dir() {
            if !layout::is_ignored_folder(&name) {
                pending.extend(entries(&path)?.into_iter().rev());
            }
        } else if layout::looks_like_script(&name) {
            let cause = format!(
                "this file is in a subfolder, so it would not run\nhint: put each migration directly into {} \
                 under a name such as 1_tables.sql, and move the subfolder elsewhere",
                folder.display()
            );
            return Err(UnitError::in_file(&path, cause));
        }
    }
    Err(UnitError::in_file(folder, "its subfolders have too many files to check\nhint: move them elsewhere"))
}

/// Reads one file, or the scripts of a folder in their order. `named` has the canonical form of every path in the unit.
pub(crate) fn load(
    path: &Path,
    named: &[PathBuf],
    parameters: &[&str],
) -> Result<Vec<ScriptFile>, UnitError> {
    let parse = |path: &Path| {
        ScriptFile::parse(&name_of(path), &read(path)?, parameters)
            .map_err(|fault| UnitError::in_file(path, fault))
    };
    if !path.is_dir() {
        return Ok(vec![parse(path)?]);
    }
    let (subfolders, files): (Vec<PathBuf>, Vec<PathBuf>) =
        entries(path)?.into_iter().partition(|entry| entry.is_dir());
    check_subfolders(path, subfolders, named)?;
    let files = Vec::from_iter(files.into_iter().map(|file| (name_of(&file), file)));
    let names = Vec::from_iter(files.iter().map(|(name, _)| name.as_str()));
    let scripts =
        layout::select(&names).map_err(|fault| UnitError::in_file(&path.join(fault.name), fault.cause))?;
    // A name that is not UTF-8 cannot be turned back into its path.
    let path_of =
        |script: &str| files.iter().find(|(name, _)| name == script).map(|(_, file)| file.as_path());
    scripts.into_iter().filter_map(path_of).map(parse).collect()
}
