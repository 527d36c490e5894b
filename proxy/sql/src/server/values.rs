//! Writes names and values so that they stay one token, in a statement and in a block around it.

pub fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// It means the same under any `standard_conforming_strings`, and holds nothing that could end a dollar quote.
pub fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', r"\\").replace('\'', "''").replace('$', r"\x24"))
}

/// What `SET name TO` takes for a value as the catalog holds it. There the items of some lists are quoted as names.
pub fn setting_value(name: &str, stored: &str) -> String {
    const LISTS: [&str; 4] =
        ["search_path", "temp_tablespaces", "local_preload_libraries", "session_preload_libraries"];
    if !LISTS.iter().any(|list| name.eq_ignore_ascii_case(list)) {
        return literal(stored);
    }
    let mut is_quoted = false;
    let items = stored.split(|letter| {
        is_quoted ^= letter == '"';
        letter == ',' && !is_quoted
    });
    let unquoted = |item: &str| match item.strip_prefix('"').and_then(|item| item.strip_suffix('"')) {
        Some(inner) => inner.replace("\"\"", "\""),
        None => item.to_ascii_lowercase(),
    };
    Vec::from_iter(items.map(|item| literal(&unquoted(item.trim())))).join(", ")
}
