//! Configuration keys, from the fields of `Config`. Defaults come from parsing a minimal file.

use super::page::ReferencePage;
use super::source::doc_comment;
use quorate_config::Config;
use quorate_model::{Capacity, ClusterSetting};
use toml::Value;

const SOURCE: &str = include_str!("../../../config/src/file.rs");
/// Has exactly the required keys.
const MINIMAL: &str = include_str!("../../../config/node.example.toml");

struct Field {
    key: &'static str,
    rust_type: &'static str,
    doc: String,
}

#[test]
fn page_is_current() {
    let mut page = ReferencePage::new("Configuration", "the doc comments in crates/config/src/file.rs");
    page.paragraph("`quorate node --config FILE` reads one TOML file at startup. `quorate init` and `quorate join` write it. Unknown keys are\n\
         errors. A minimal file for a cluster that is [set up by hand](../install-by-hand.md):");
    page.code("toml", MINIMAL);
    page.heading("Top level");
    let parsed = Value::try_from(toml::from_str::<Config>(MINIMAL).unwrap()).unwrap();
    section(&mut page, "Config", Some(&toml::from_str(MINIMAL).unwrap()), &parsed);
    page.check("configuration.md");
}

/// Empty if the type is not a struct of the configuration.
fn fields(name: &str) -> Vec<Field> {
    let Some((_, rest)) = SOURCE.split_once(&format!("struct {name} {{")) else { return Vec::new() };
    let body = rest.split_once("\n}").unwrap().0;
    let field = |(at, prefix): (usize, &str)| {
        let (key, rest) = body[at + prefix.len()..].split_once(": ").unwrap();
        let full_type = rest.split_once(',').unwrap().0;
        let rust_type = full_type.trim_end_matches('>').rsplit('<').next().unwrap();
        Field { key, rust_type, doc: doc_comment(body, at) }
    };
    body.match_indices("    pub ").map(field).collect()
}

fn section(page: &mut ReferencePage, name: &str, given: Option<&Value>, parsed: &Value) {
    let all = fields(name);
    for key in parsed.as_table().unwrap().keys() {
        assert!(all.iter().any(|field| field.key == key), "`{key}` is not a public field of {name}");
    }
    page.table(&["Key", "Type", "Default", "Meaning"]);
    let mut tables = Vec::new();
    for field in all {
        assert!(!field.doc.is_empty(), "{name}::{} needs a doc comment", field.key);
        let given = given.and_then(|table| table.get(field.key));
        if fields(field.rust_type).is_empty() {
            key_row(page, &field, given.is_some(), parsed.get(field.key));
        } else {
            tables.push((field, given));
        }
    }
    for (Field { key, rust_type, doc }, given) in tables {
        let (heading, given, parsed) = match parsed[key].get(0) {
            Some(first) => (format!("`[[{key}]]`"), given.and_then(|array| array.get(0)), first),
            None => (format!("`[{key}]`"), given, &parsed[key]),
        };
        page.heading(&heading);
        page.paragraph(&doc);
        section(page, rust_type, given, parsed);
    }
}

fn key_row(page: &mut ReferencePage, field: &Field, required: bool, value: Option<&Value>) {
    let kind = match field.rust_type {
        "u16" | "u32" | "u64" | "usize" => "integer",
        "bool" => "boolean",
        "String" if value.is_some_and(Value::is_array) => "strings",
        "String" => "string",
        "PathBuf" => "path",
        "SocketAddr" => "address",
        other => other,
    };
    let mut meaning = field.doc.clone();
    let default = if required {
        "required".to_owned()
    } else if let Some(setting) = ClusterSetting::ALL.into_iter().find(|s| s.name() == field.key) {
        meaning += &format!(" Cluster setting, {} to {}.", setting.range().start(), setting.range().end());
        format!("`{}`", Capacity::default()[setting])
    } else {
        value.map_or("unset".to_owned(), |value| format!("`{value}`"))
    };
    page.row(field.key, &[kind, &default, &meaning]);
}
