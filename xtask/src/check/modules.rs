//! Sibling modules depend on each other in one direction only, at every level of every crate.
//!
//! A module depends on another when it names a path into it, directly or through a re-export. A child may use what
//! its parent defines: that is how one type's `impl` is spread over files.

use super::sources::{self, Sources};
use std::collections::{BTreeMap, BTreeSet};

/// The crate's directory, then module and item names.
type ItemPath = Vec<String>;

/// More re-exports in a row than any crate has.
const REEXPORT_LIMIT: usize = 8;

pub fn cycles(sources: &Sources) -> Vec<String> {
    let files: BTreeMap<ItemPath, Vec<String>> =
        sources::code(sources).filter_map(|(path, words)| Some((module_of(path)?, words))).collect();
    let mut named: BTreeMap<&ItemPath, Vec<ItemPath>> = BTreeMap::new();
    let mut imported: BTreeMap<ItemPath, ItemPath> = BTreeMap::new();
    for (module, words) in &files {
        for at in 1..words.len() {
            let is_use = words[at - 1] == "use";
            let starts_path = is_use
                || words[at] == "crate"
                || words[at] == "super" && !words[..at].ends_with(&["super", ":", ":"].map(String::from));
            if !starts_path {
                continue;
            }
            for path in expand(&mut &words[at..], module.clone()) {
                if let Some(name) = path.last().filter(|_| is_use) {
                    imported.insert([&module[..], std::slice::from_ref(name)].concat(), path.clone());
                }
                named.entry(module).or_default().push(path);
            }
        }
    }
    // For each pair of siblings, one example of the dependency.
    let mut edges: BTreeMap<ItemPath, BTreeMap<ItemPath, String>> = BTreeMap::new();
    for (module, paths) in named {
        for mut path in paths {
            for _ in 0..REEXPORT_LIMIT {
                let item = (1..=path.len()).map(|n| &path[..n]).find(|prefix| !files.contains_key(*prefix));
                let Some(origin) = item.and_then(|item| imported.get(item)) else { break };
                path = origin.clone();
            }
            let shared = module.iter().zip(&path).take_while(|(a, b)| a == b).count();
            if let (Some(from), Some(to)) = (module.get(..=shared), path.get(..=shared)) {
                let example = format!("{} uses {}", module[1..].join("::"), path[1..].join("::"));
                edges.entry(from.to_vec()).or_default().insert(to.to_vec(), example);
            }
        }
    }
    let cycle = |start: &ItemPath| {
        let mut steps = shortest_cycle(&edges, start)?;
        steps.sort_unstable();
        Some(format!("{}: modules form a cycle: {}", start[0], steps.join("; ")))
    };
    edges.keys().filter_map(cycle).collect::<BTreeSet<_>>().into_iter().collect()
}

fn shortest_cycle<'a>(
    edges: &'a BTreeMap<ItemPath, BTreeMap<ItemPath, String>>,
    start: &'a ItemPath,
) -> Option<Vec<&'a str>> {
    let mut queue = std::collections::VecDeque::from([(start, Vec::new())]);
    let mut seen = BTreeSet::new();
    while let Some((from, steps)) = queue.pop_front() {
        for (to, example) in edges.get(from).into_iter().flatten().filter(|(to, _)| seen.insert(*to)) {
            let steps = [&steps[..], &[example.as_str()]].concat();
            if to == start {
                return Some(steps);
            }
            queue.push_back((to, steps));
        }
    }
    None
}

fn module_of(path: &str) -> Option<ItemPath> {
    let (package, file) = path.strip_suffix(".rs")?.split_once("/src/")?;
    let (root, file) = match file.strip_prefix("bin/") {
        Some(program) => program.split_once('/').map(|(name, file)| (format!("{package}/{name}"), file))?,
        None => (package.to_owned(), file),
    };
    // A `main.rs` beside a `lib.rs` must not replace it.
    let names = file.split('/').filter(|name| !matches!(*name, "mod" | "lib"));
    Some([root].into_iter().chain(names.map(str::to_owned)).collect())
}

/// Reads a path or a `use` tree from the front of `words`, relative to `path`.
fn expand(words: &mut &[String], mut path: ItemPath) -> Vec<ItemPath> {
    while let Some(word) = words.split_off_first() {
        match word.as_str() {
            "crate" => path.truncate(1),
            "super" => path.truncate((path.len() - 1).max(1)),
            "self" => {}
            "{" => {
                let mut paths = Vec::new();
                while let Some(next) = words.first().filter(|word| *word != "}") {
                    match next.as_str() {
                        "," => *words = &words[1..],
                        "as" => *words = words.get(2..).unwrap_or_default(),
                        _ => paths.extend(expand(words, path.clone())),
                    }
                }
                words.split_off_first();
                return paths;
            }
            _ => path.push(word.clone()),
        }
        match words {
            [first, second, rest @ ..] if first == ":" && second == ":" => *words = rest,
            _ => break,
        }
    }
    vec![path]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_b(text: &str) -> Vec<String> {
        cycles(&sources::of(&[
            ("x/src/lib.rs", "mod a; mod b; pub use a::A; pub struct Root;"),
            ("x/src/a/mod.rs", "mod inner; pub struct A;"),
            ("x/src/a/inner.rs", "use super::super::{Root, b::{self, B as Other}};"),
            ("x/src/b.rs", text),
        ]))
    }

    #[test]
    fn a_cycle_is_found_however_the_path_is_written() {
        for text in
            ["use crate::a::A;", "use super::{Root, A};", "fn f(a: crate::A) {}", "fn f(a: super::a::A) {}"]
        {
            assert_eq!(with_b(text).len(), 1, "{text}");
        }
    }

    #[test]
    fn parents_tests_and_comments_make_no_cycle() {
        for text in
            ["use crate::Root;", "#[cfg(test)] mod tests { use crate::A; }", "/// [`crate::A`]\nfn f() {}"]
        {
            assert_eq!(with_b(text), [""; 0], "{text}");
        }
    }
}
