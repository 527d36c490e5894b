//! How commands print. Results go to stdout; progress, warnings and errors go to stderr.

use clap::{Args, ValueEnum};
use comfy_table::{Table, presets};
use serde_json::Value;
use std::io::{self, ErrorKind, IsTerminal, Write};

#[derive(Args, Clone)]
#[command(next_help_heading = "Common options")]
pub struct OutputArgs {
    /// The form of the result. On a terminal, a table fits its width; wide has every column and plain numbers.
    #[arg(short, long, value_enum, default_value = "table", ignore_case = true, value_name = "FORMAT")]
    output: OutputFormat,
    /// The same as --output json.
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum OutputFormat {
    Table,
    Wide,
    Json,
    Tsv,
    Csv,
}

/// A result with named columns.
#[derive(Default)]
pub struct OutputTable {
    pub columns: Vec<String>,
    pub rows: Vec<Vec<Value>>,
}

/// A row by the names of its columns.
#[derive(Clone, Debug, Default)]
pub struct OutputRecord(pub Vec<(String, Value)>);

impl OutputTable {
    pub fn records(&self) -> Vec<OutputRecord> {
        let record =
            |row: &Vec<Value>| OutputRecord(self.columns.iter().cloned().zip(row.iter().cloned()).collect());
        self.rows.iter().map(record).collect()
    }

    pub fn to_json(&self) -> String {
        render(self, OutputFormat::Json)
    }

    /// Sentences are wrapped if all columns then fit the terminal.
    pub fn to_text(&self) -> String {
        let wrapped = terminal_width().map(|room| {
            super::fit::lay_out(
                &self.columns,
                &self.rows,
                (0..self.columns.len()).map(|at| vec![at]).collect(),
                room,
            )
        });
        wrapped
            .filter(|(_, lacking)| *lacking == 0)
            .map_or_else(|| render(self, OutputFormat::Table), |(text, _)| text)
    }
}

fn terminal_width() -> Option<usize> {
    let (width, _) = (io::stdout().is_terminal() && !cfg!(test)).then(crossterm::terminal::size)?.ok()?;
    (width > 0).then_some(width.into())
}

/// The width of sentences: the terminal's, but no more than is easy to read.
pub fn text_width() -> usize {
    const READABLE_WIDTH: usize = 100;
    terminal_width().map_or(READABLE_WIDTH, |width| width.min(READABLE_WIDTH))
}

/// Sentences that others have written, wrapped for a terminal. A pipe gets them unbroken, for `grep`.
pub fn paragraph(text: &str) -> String {
    let text = printable(text);
    if terminal_width().is_some() { super::fit::wrap(&text, text_width()).join("\n") } else { text }
}

impl OutputRecord {
    fn value(&self, column: &str) -> Option<&Value> {
        self.0.iter().find(|(name, _)| name == column).map(|(_, value)| value)
    }

    /// `-` for NULL.
    pub fn text(&self, column: &str) -> &str {
        self.optional_text(column).unwrap_or("-")
    }

    /// `None` for NULL, and for a column that the node's release lacks.
    pub fn optional_text(&self, column: &str) -> Option<&str> {
        self.value(column).and_then(Value::as_str)
    }

    pub fn number(&self, column: &str) -> Option<f64> {
        self.value(column)?.as_f64()
    }
}

/// `41 s`, `3 min`, `12 d`
pub fn age(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} d", seconds / 86_400),
    }
}

impl OutputArgs {
    pub fn is_for_people(&self) -> bool {
        matches!(self.format(), OutputFormat::Table | OutputFormat::Wide)
    }

    /// The value for `--output`.
    pub fn format_name(&self) -> String {
        self.format().to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    fn format(&self) -> OutputFormat {
        if self.json { OutputFormat::Json } else { self.output }
    }

    /// JSON is an array of objects on one line.
    pub fn table(&self, table: &OutputTable) -> io::Result<()> {
        let room = terminal_width().filter(|_| self.format() == OutputFormat::Table);
        let Some((text, lacking)) = room.and_then(|room| super::fit::fit(&table.columns, &table.rows, room))
        else {
            return print(&render(table, self.format()));
        };
        print(&text)?;
        if lacking > 0 && !table.rows.is_empty() {
            say(&format!("(-o wide has {lacking} more column{})", if lacking == 1 { "" } else { "s" }));
        }
        Ok(())
    }

    /// Prints a part of a table that may not fit into memory. All parts make one JSON array, or have one header.
    pub fn page(&self, page: &OutputTable, is_first: bool, is_last: bool) -> io::Result<()> {
        if self.is_for_people() {
            self.table(page)
        } else {
            print(&render_page(page, self.format(), is_first, is_last))
        }
    }

    /// A single result: `text` for people, and for scripts one object or one row.
    pub fn record(&self, text: &str, fields: &[(&str, Value)]) -> io::Result<()> {
        let (columns, row): (Vec<_>, Vec<_>) =
            fields.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).unzip();
        match self.format() {
            OutputFormat::Table | OutputFormat::Wide => print(text),
            OutputFormat::Json => print(&object(&columns, &row)),
            OutputFormat::Tsv | OutputFormat::Csv => self.table(&OutputTable { columns, rows: vec![row] }),
        }
    }
}

fn render_page(page: &OutputTable, format: OutputFormat, is_first: bool, is_last: bool) -> String {
    let mut text = render(page, format);
    let is_json = format == OutputFormat::Json;
    if is_json && !is_last {
        text.pop();
    }
    if is_json && !is_first {
        text.replace_range(..1, if page.rows.is_empty() { "" } else { "," });
    } else if !is_first {
        text.drain(..text.find('\n').map_or(text.len(), |end| end + 1));
    }
    text
}

fn render(OutputTable { columns, rows }: &OutputTable, format: OutputFormat) -> String {
    let text = |value: &Value, null: &str| match value {
        Value::Null => null.to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    match format {
        OutputFormat::Json => {
            format!("[{}]", rows.iter().map(|row| object(columns, row)).collect::<Vec<_>>().join(","))
        }
        OutputFormat::Tsv => {
            let field = |value| {
                text(value, "")
                    .replace('\\', "\\\\")
                    .replace('\t', "\\t")
                    .replace('\n', "\\n")
                    .replace('\r', "\\r")
            };
            let lines = rows.iter().map(|row| row.iter().map(field).collect::<Vec<_>>().join("\t"));
            [columns.join("\t")].into_iter().chain(lines).collect::<Vec<_>>().join("\n")
        }
        OutputFormat::Csv => {
            let field = |value: &Value| value.as_str().map_or_else(|| text(value, ""), csv_text);
            let lines = rows.iter().map(|row| row.iter().map(field).collect::<Vec<_>>().join(","));
            [columns.join(",")].into_iter().chain(lines).collect::<Vec<_>>().join("\n")
        }
        OutputFormat::Table | OutputFormat::Wide => {
            // No borders, so that it can be pasted.
            let mut table = Table::new();
            table.load_style(presets::NOTHING).set_header(columns.iter().map(|name| name.to_uppercase()));
            for row in rows {
                table.add_row(row.iter().map(|value| printable(&text(value, "-"))));
            }
            table.column_iter_mut().for_each(|column| _ = column.set_padding((0, 2)));
            table.trim_fmt()
        }
    }
}

/// In quotes, as RFC 4180 allows. What a spreadsheet would take for a formula, a date or a truth value begins with `'`.
fn csv_text(text: &str) -> String {
    const MONTHS: [&str; 12] = [
        "january",
        "february",
        "march",
        "april",
        "may",
        "june",
        "july",
        "august",
        "september",
        "october",
        "november",
        "december",
    ];
    let lower = text.to_lowercase();
    let word = lower.trim_end_matches(|c: char| c.is_ascii_digit() || c == '-');
    let is_date =
        word.len() >= 3 && word.len() < lower.len() && MONTHS.iter().any(|month| month.starts_with(word));
    let is_formula = text.trim_start().starts_with(['=', '+', '-', '@']) || text.starts_with(['\t', '\r']);
    let mark = if is_formula || is_date || lower == "true" || lower == "false" { "'" } else { "" };
    format!("\"{mark}{}\"", text.replace('"', "\"\""))
}

/// Keeps the order of the columns.
fn object(columns: &[String], row: &[Value]) -> String {
    let fields =
        columns.iter().zip(row).map(|(name, value)| format!("{}:{value}", Value::from(name.as_str())));
    format!("{{{}}}", fields.collect::<Vec<_>>().join(","))
}

/// What others have written must not control the terminal.
pub fn printable(text: &str) -> String {
    text.replace(|c: char| c.is_control() && c != '\n', " ")
}

/// A reader that has seen enough, such as `head`, is no error.
pub fn print(text: &str) -> io::Result<()> {
    super::progress::clear();
    writeln!(io::stdout(), "{text}")
        .or_else(|e| if e.kind() == ErrorKind::BrokenPipe { Ok(()) } else { Err(e) })
}

pub fn say(text: &str) {
    super::progress::clear();
    quorate_node::telemetry::print_line(&printable(text));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_make_one_document() {
        let page = OutputTable { columns: vec!["a".into()], rows: vec![vec![1.into()]] };
        let both = |format| [true, false].map(|is_first| render_page(&page, format, is_first, !is_first));
        assert_eq!(both(OutputFormat::Json).concat(), r#"[{"a":1},{"a":1}]"#);
        assert_eq!(both(OutputFormat::Csv), ["a\n1", "1"]);
    }

    #[test]
    fn text_in_a_csv_stays_text() {
        let texts = ["shop", "a,\"b\"", "=1+1", " @x", "mar-1", "dec2026", "market1", "true"];
        let mut row = Vec::from(texts.map(Value::from));
        row.extend([Value::Null, (-1.5).into()]);
        let table = OutputTable { columns: vec!["a".into(), "b".into()], rows: vec![row] };
        let expected = r#""shop","a,""b""","'=1+1","' @x","'mar-1","'dec2026","market1","'true",,-1.5"#;
        assert_eq!(render(&table, OutputFormat::Csv), format!("a,b\n{expected}"));
    }

    #[test]
    fn every_format_keeps_a_value_in_its_field() {
        let rows = vec![vec!["a\tb\u{1b}".into(), 7.into()], vec!["\"".into(), Value::Null]];
        let table = OutputTable { columns: vec!["node".into(), "k".into()], rows };
        assert_eq!(render(&table, OutputFormat::Table), "NODE  K\na b   7\n\"     -");
        assert_eq!(render(&table, OutputFormat::Tsv), "node\tk\na\\tb\u{1b}\t7\n\"\t");
        assert_eq!(
            render(&table, OutputFormat::Json),
            r#"[{"node":"a\tb\u001b","k":7},{"node":"\"","k":null}]"#
        );
    }
}
