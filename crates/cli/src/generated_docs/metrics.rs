//! Metrics, from the macro calls that record them. Each call names a constant, whose doc comment is the description.

use super::page::ReferencePage;
use super::source::{daemon_sources, doc_comment};
use std::collections::{BTreeMap, BTreeSet};

#[test]
fn page_is_current() {
    let sources = daemon_sources();
    let mut metrics = BTreeMap::<_, BTreeSet<String>>::new();
    for source in &sources {
        for kind in ["counter", "gauge", "histogram"] {
            for arguments in source.split(&format!("{kind}!(")).skip(1).map(arguments) {
                let constant = arguments.split(',').next().unwrap().rsplit("::").next().unwrap().trim();
                let found = [source].into_iter().chain(&sources).find_map(|file| definition(file, constant));
                let (name, doc) = found.unwrap_or_else(|| {
                    panic!("metric {constant} needs a documented constant whose value starts with quorate_")
                });
                let labels = arguments.rsplit("\" =>").skip(1).filter_map(|before| before.rsplit('"').next());
                metrics
                    .entry((name, kind, doc))
                    .or_default()
                    .extend(labels.map(|label| format!("`{label}`")));
            }
        }
    }
    let mut page = ReferencePage::new("Metrics", "the doc comments of the constants that name the metrics");
    page.paragraph(
        "Each node serves `/metrics` on its HTTP port in Prometheus's text format. A series appears when it is first\n\
         recorded, so a counter may be absent instead of 0.",
    );
    page.table(&["Metric", "Type", "Labels", "Meaning"]);
    for ((name, kind, doc), labels) in metrics {
        let labels = if labels.is_empty() { "none".to_owned() } else { Vec::from_iter(labels).join(", ") };
        page.row(name, &[kind, &labels, &doc]);
    }
    page.heading("Of background tasks");
    page.table(&["Metric", "Type", "Labels", "Meaning"]);
    for series in quorate_node::metrics::TASK_SERIES {
        page.row(series.name, &[series.kind, &format!("`{}`", series.labels.join("`, `")), series.help]);
    }
    page.heading("Of each database");
    page.paragraph(
        "`quorate_transactions_total`, `quorate_transaction_seconds`, `quorate_sessions` and `quorate_session_wait_seconds`\n\
         come from the nodes at which clients enter, for the 1,000 databases that were busiest there, chosen every hour;\n\
         the rest is added up with `server` and `database` as `_other`. All other metrics come from the nodes that hold a\n\
         replica. A database's series end with it.",
    );
    page.table(&["Metric", "Type", "Labels", "Meaning"]);
    for series in quorate_node::metrics::DATABASE_SERIES.iter().chain(quorate_node::metrics::TENANT_SERIES) {
        page.row(series.name, &[series.kind, &format!("`{}`", series.labels.join("`, `")), series.help]);
    }
    page.heading("Of PostgreSQL");
    page.paragraph(
        "`/metrics/postgres` has the voting replicas on this node that do not sleep, under postgres_exporter's names.\n\
         `datname` equals `database`, and `role` is primary or secondary. A page is kept for 2 s.",
    );
    page.table(&["Metric", "Type", "Labels", "Meaning"]);
    for series in quorate_node::metrics::POSTGRES_SERIES {
        page.row(series.name, &[series.kind, &format!("`{}`", series.labels.join("`, `")), series.help]);
    }
    page.check("metrics.md");
}

/// The text up to the parenthesis that closes a call.
fn arguments(rest: &str) -> &str {
    let mut depth = 1;
    let end = rest.find(|c| {
        depth += i32::from(c == '(') - i32::from(c == ')');
        depth == 0
    });
    &rest[..end.unwrap()]
}

/// The value and the doc comment of a constant that names a metric.
fn definition<'a>(source: &'a str, constant: &str) -> Option<(&'a str, String)> {
    let at = source.find(&format!("const {constant}: &str"))?;
    let name = source[at..].split('"').nth(1).filter(|name| name.starts_with("quorate_"))?;
    Some((name, doc_comment(source, at)))
}
