//! The versions of the libraries that a PostgreSQL installation sorts text with.
//!
//! They need not be the daemon's or the system's: an installation may bring its own. A server could be asked only after
//! an initdb, so the dynamic loader is asked which files it loads for `postgres`.

use std::path::{Path, PathBuf};

/// Makes glibc's loader name every library on standard error, also behind a wrapper script (ld.so(8)).
pub const TRACE: (&str, &str) = ("LD_DEBUG", "libs");

const ICU: &str = "libicui18n.so.";

/// Another loader than glibc's names no libraries.
pub fn may_have_icu(libraries: &[PathBuf]) -> bool {
    libraries.is_empty() || libraries.iter().any(|path| name_after(path, ICU).is_some())
}

pub fn loaded_libraries(trace: &str) -> Vec<PathBuf> {
    trace.lines().filter_map(|line| Some(line.split_once("calling init: ")?.1.into())).collect()
}

/// `glibc 2.36, ICU 72.1`, or `unknown` with another loader than glibc's. Blocking.
pub fn describe(libraries: &[PathBuf]) -> String {
    // The last one: a wrapper's shell comes first.
    let find = |prefix| libraries.iter().rfind(|path| name_after(path, prefix).is_some());
    let Some(glibc) = find("libc.so.").and_then(|path| glibc_version(path)) else {
        return "unknown".to_owned();
    };
    // Collators are in this library; libxml2 alone loads ICU's other ones. The link's target has the minor version.
    let icu = find(ICU).map(|path| path.canonicalize().unwrap_or_else(|_| path.clone()));
    match icu.as_deref().and_then(|path| name_after(path, ICU)) {
        Some(icu) => format!("glibc {glibc}, ICU {icu}"),
        None => format!("glibc {glibc}, no ICU"),
    }
}

fn name_after<'a>(path: &'a Path, prefix: &str) -> Option<&'a str> {
    path.file_name()?.to_str()?.strip_prefix(prefix)
}

/// From the banner in the library: `GNU C Library (...) stable release version 2.36.`
fn glibc_version(library: &Path) -> Option<String> {
    let bytes = std::fs::read(library).ok()?;
    let text = String::from_utf8_lossy(&bytes);
    let rest = text.split_once(" release version ")?.1;
    let version = rest.split(|c: char| !c.is_ascii_digit() && c != '.').next()?;
    Some(version.trim_end_matches('.').to_owned())
}
