//! Reads the daemon's source as text. The scanners rely on rustfmt's layout.

use std::fs;
use std::path::Path;

pub fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}

/// The files of the daemon's crates, without tests.
pub fn daemon_sources() -> Vec<String> {
    let mut sources = Vec::new();
    for folder in ["proxy", "ring", "reconfig-agent", "throttle", "crates"] {
        collect(&workspace().join(folder), &mut sources);
    }
    sources.sort();
    sources
}

fn collect(path: &Path, sources: &mut Vec<String>) {
    let stem = path.file_stem().unwrap().to_string_lossy();
    if stem.ends_with("tests") || ["generated_docs", "fuzz", "examples"].contains(&&*stem) {
        return;
    }
    if path.is_dir() {
        fs::read_dir(path).unwrap().for_each(|entry| collect(&entry.unwrap().path(), sources));
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        let mut text = fs::read_to_string(path).unwrap();
        text.truncate(text.find("mod tests {").unwrap_or(text.len()));
        sources.push(text);
    }
}

/// The doc comment of the item on the line that contains `offset`, joined into one line.
pub fn doc_comment(source: &str, offset: usize) -> String {
    let above = source[..offset].rsplit('\n').skip(1).map(str::trim).filter(|line| !line.starts_with("#["));
    let mut lines: Vec<_> = above.map_while(|line| line.strip_prefix("///")).map(str::trim).collect();
    lines.reverse();
    lines.join(" ")
}

#[test]
fn a_doc_comment_belongs_to_the_next_item_only() {
    let source = "/// One\n/// two.\n#[serde(default)]\npub x: u8,\npub y: u8,";
    assert_eq!(["x:", "y:"].map(|item| doc_comment(source, source.find(item).unwrap())), ["One two.", ""]);
}
