//! Reads a list of tenants: a table with a column for each of a unit's parameters.

use super::text::LineFault;
use quorate_model::suggest::closest;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The rows of a title, before the header.
const MAX_TITLE_ROWS: usize = 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TenantRow {
    pub line: usize,
    /// By the parameters' names. An empty cell gives none.
    pub values: BTreeMap<String, String>,
}

type Cells = (usize, Vec<String>);

/// The rows that are not empty, with their lines.
fn rows(text: &str, delimiter: u8) -> Vec<Cells> {
    let mut reader = csv::ReaderBuilder::new()
        .has_headers(false)
        .flexible(true)
        .delimiter(delimiter)
        .from_reader(text.as_bytes());
    let (mut line, mut counted) = (1, 0);
    let cells = |record: csv::StringRecord| {
        // The reader places a record before the empty lines that it skips.
        let from = record.position().map_or(counted, |at| at.byte() as usize).clamp(counted, text.len());
        let start = from + text.as_bytes()[from..].iter().take_while(|byte| **byte == b'\n').count();
        line += text.as_bytes()[counted..start].iter().filter(|byte| **byte == b'\n').count();
        counted = start;
        (line, Vec::from_iter(record.iter().map(|cell| cell.trim().to_owned())))
    };
    reader
        .records()
        .map_while(Result::ok)
        .map(cells)
        .filter(|(_, cells)| cells.iter().any(|cell| !cell.is_empty()))
        .collect()
}

fn as_name(heading: &str) -> String {
    heading.to_lowercase().replace([' ', '-'], "_")
}

/// Columns of other names are passed over, unless they look like a mistyped parameter.
pub fn parse(text: &str, parameters: &[&str]) -> Result<Vec<TenantRow>, LineFault> {
    let known = |cells: &Vec<String>| {
        cells.iter().filter(|cell| parameters.contains(&as_name(cell).as_str())).count()
    };
    let tables = b",;\t".map(|delimiter| rows(text, delimiter));
    let headers =
        tables.iter().flat_map(|table| (0..table.len().min(MAX_TITLE_ROWS)).map(move |at| &table[at..]));
    // A title may be a parameter's name too. It is then narrower than the header.
    let width = |cells: &Vec<String>| cells.iter().filter(|cell| !cell.is_empty()).count();
    let best = headers.min_by_key(|table| (Reverse((known(&table[0].1), width(&table[0].1))), table[0].0));
    let Some([(at, header), body @ ..]) = best.filter(|table| known(&table[0].1) > 0) else {
        return Err(LineFault::after(
            "",
            format!("no row names the columns\nhint: begin with a header such as {}", parameters.join(",")),
        ));
    };
    let fault = |line: &usize, cause: String| Err(LineFault { line: *line, cause });
    let names = Vec::from_iter(header.iter().map(|heading| as_name(heading)));
    for (column, name) in names.iter().enumerate() {
        let lacking =
            parameters.iter().copied().filter(|parameter| !names.iter().any(|name| name == parameter));
        match closest(name, lacking) {
            _ if parameters.contains(&name.as_str()) && names[..column].contains(name) => {
                return fault(at, format!("two columns are called {name}"));
            }
            Some(meant) if !name.is_empty() && !parameters.contains(&name.as_str()) => {
                return fault(at, format!("the unit has no parameter {name:?}\nhint: did you mean {meant}?"));
            }
            _ => {}
        }
    }
    let mut tenants = Vec::new();
    for (line, cells) in body {
        if cells.iter().skip(names.len()).any(|cell| !cell.is_empty()) {
            return fault(
                line,
                "it has more cells than the header\nhint: put a value with a separator in double quotes"
                    .to_owned(),
            );
        }
        let given = names
            .iter()
            .zip(cells)
            .filter(|(name, cell)| parameters.contains(&name.as_str()) && !cell.is_empty());
        let values = BTreeMap::from_iter(given.map(|(name, cell)| (name.clone(), cell.clone())));
        // An open quote takes all rows that follow into one cell.
        if cells.iter().zip(&names).any(|(cell, name)| cell.contains('\n') && values.contains_key(name)) {
            return fault(
                line,
                "a value has several lines\nhint: look for a double quote that is not closed".to_owned(),
            );
        }
        tenants.push(TenantRow { line: *line, values });
    }
    if tenants.is_empty() {
        return fault(at, "no tenant follows the header".to_owned());
    }
    Ok(tenants)
}
