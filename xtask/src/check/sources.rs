//! The Rust and Markdown files of the repository.

use proc_macro2::{Delimiter, TokenStream, TokenTree};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;

/// Texts by their path from the root.
pub type Sources = BTreeMap<String, String>;

pub fn read(root: &Path) -> anyhow::Result<Sources> {
    let mut sources = Sources::new();
    let mut directories = vec![root.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(directory)? {
            let entry = entry?;
            let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
            if entry.file_type()?.is_dir() && name != "target" && !name.starts_with('.') {
                directories.push(path);
            } else if name.ends_with(".rs") || name.ends_with(".md") {
                sources
                    .insert(path.strip_prefix(root)?.display().to_string(), std::fs::read_to_string(&path)?);
            }
        }
    }
    Ok(sources)
}

/// The words and punctuation of each Rust file, without test code, comments and literals. Of delimiters, braces remain.
pub fn code(sources: &Sources) -> impl Iterator<Item = (&str, Vec<String>)> {
    let is_code =
        |path: &str| path.ends_with(".rs") && !path.contains("/tests/") && !path.ends_with("tests.rs");
    sources.iter().filter(move |(path, _)| is_code(path)).map(|(path, text)| {
        let mut words = Vec::new();
        flatten(tokens(text), &mut words);
        (path.as_str(), words)
    })
}

/// Cached, because several checks read the same files and tokenising takes most of their time.
pub fn tokens(text: &str) -> TokenStream {
    thread_local! {
            static CACHE: RefCell<BTreeMap<String, TokenStream>> = RefCell::default();
    }
    // The compiler reports files that cannot be tokenised.
    let tokenise = || text.parse().unwrap_or_default();
    CACHE.with_borrow_mut(|cache| cache.entry(text.to_owned()).or_insert_with(tokenise).clone())
}

fn flatten(stream: TokenStream, words: &mut Vec<String>) {
    let is_block =
        |token: &TokenTree| matches!(token, TokenTree::Group(g) if g.delimiter() == Delimiter::Brace);
    let mut tokens = stream.into_iter();
    while let Some(token) = tokens.next() {
        match &token {
            TokenTree::Group(group) if is_block(&token) => {
                words.push("{".to_owned());
                flatten(group.stream(), words);
                words.push("}".to_owned());
            }
            TokenTree::Group(group) if group.to_string().replace(' ', "") == "[cfg(test)]" => {
                tokens.find(|token| is_block(token) || token.to_string() == ";");
            }
            TokenTree::Group(group) => flatten(group.stream(), words),
            TokenTree::Literal(_) => {}
            word => words.push(word.to_string()),
        }
    }
}

#[cfg(test)]
pub fn of(files: &[(&str, &str)]) -> Sources {
    files.iter().map(|(path, text)| (path.to_string(), text.to_string())).collect()
}
