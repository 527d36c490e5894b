//! Links in pages lead to files and headings that exist, and so do the paths of pages that code mentions.
//!
//! A link to a Rust file whose text is an item in backticks also promises that the file defines that item.

use super::sources::Sources;

pub fn dead(sources: &Sources, exists: impl Fn(&str) -> bool) -> Vec<String> {
    let mut problems = Vec::new();
    for (path, text) in sources.iter().filter(|(path, _)| *path != file!()) {
        let links = if path.ends_with(".md") { links_of(path, text) } else { mentions(text) };
        for (label, target) in links {
            let (file, anchor) = target.split_once('#').unwrap_or((&target, ""));
            let is_alive = match sources.get(file) {
                Some(page) if file.ends_with(".md") => anchor.is_empty() || has_heading(page, anchor),
                Some(code) => item_of(label).is_none_or(|item| defines(code, item)),
                None => exists(file),
            };
            if !is_alive {
                problems.push(format!("{path}: dead link [{label}]({target})"));
            }
        }
    }
    problems
}

/// The lines outside code blocks.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    page.split("```").step_by(2).flat_map(str::lines)
}

/// Labels, and targets as paths from the root.
fn links_of<'a>(path: &str, page: &'a str) -> Vec<(&'a str, String)> {
    let link = |(line, at): (&'a str, usize)| {
        let label = line[..at].rsplit_once('[')?.1;
        let target = line[at + 2..].split_once(')')?.0;
        (!target.contains("://")).then(|| (label, resolve(path, target)))
    };
    prose(page)
        .flat_map(|line| line.match_indices("](").map(move |(at, _)| (line, at)))
        .filter_map(link)
        .collect()
}

fn mentions(code: &str) -> Vec<(&str, String)> {
    let words = code.split(|c: char| !c.is_alphanumeric() && !"/.#-_".contains(c));
    let pages = words.filter(|word| word.starts_with("docs/") && word.contains(".md"));
    pages.map(|page| ("", page.trim_end_matches('.').to_owned())).collect()
}

fn resolve(page: &str, target: &str) -> String {
    if target.starts_with('#') {
        return format!("{page}{target}");
    }
    let mut parts: Vec<&str> = page.split('/').collect();
    parts.pop();
    for part in target.split('/').filter(|part| *part != ".") {
        if part != ".." || parts.pop().is_none() {
            parts.push(part);
        }
    }
    parts.join("/")
}

fn has_heading(page: &str, anchor: &str) -> bool {
    prose(page).filter(|line| line.starts_with('#')).any(|heading| {
        let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).eq(anchor.chars())
    })
}

fn is_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

fn item_of(label: &str) -> Option<&str> {
    let item = label.strip_prefix('`')?.strip_suffix('`')?.rsplit("::").next()?;
    item.chars().all(is_name).then_some(item)
}

fn defines(code: &str, item: &str) -> bool {
    let words: Vec<&str> = code.split(|c| !is_name(c)).collect();
    let keywords = ["fn", "struct", "enum", "trait", "type", "const", "static", "mod"];
    words.windows(2).any(|pair| keywords.contains(&pair[0]) && pair[1] == item)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::sources;

    #[test]
    fn missing_files_headings_and_items_are_found() {
        let count = |page, code| {
            let files = [("docs/a.md", page), ("docs/b.md", "## The `map`, today"), ("x/y.rs", code)];
            dead(&sources::of(&files), |_| false).len()
        };
        assert_eq!(
            count(
                "[b](b.md#the-map-today), [`T::run`](../x/y.rs), [w](https://w)",
                "fn run() {} // docs/b.md."
            ),
            0
        );
        assert_eq!(
            count("[c](c.md) [b](b.md#gone) [`T::walk`](../x/y.rs)", "fn run() { walk() } // docs/c.md"),
            4
        );
    }
}
