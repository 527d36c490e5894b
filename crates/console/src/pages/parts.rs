//! Pieces of pages.

use super::visit::{PageVisit, address};
use crate::answer::{AnswerRow, StatementAnswer};
use maud::{Markup, html};
use quorate_admin::readable;
use quorate_admin::timestamp::iso8601;
use quorate_model::SqlError;
use quorate_model::notice_tag::NoticeTag;

const PAGE_ROWS: usize = 50;

/// `severity` is one of `SHOW STATUS`, or empty.
pub fn badge(severity: &str, text: &str) -> Markup {
    html! { span class={ "badge " (severity) } { (text) } }
}

pub fn message(of: &SqlError) -> Markup {
    let severity = match of.severity {
        "NOTICE" => "note",
        "WARNING" => "degraded",
        _ => "critical",
    };
    let mut letters = of.message.chars();
    // A message may begin with a name.
    let is_word =
        of.message.split(' ').next().is_some_and(|word| word.chars().all(|c| c.is_ascii_alphabetic()));
    let first = letters.next().map(|first| if is_word { first.to_ascii_uppercase() } else { first });
    html! {
        p class={ "message " (severity) } {
            (String::from_iter(first.into_iter().chain(letters)))
            @for more in [&of.detail, &of.hint].into_iter().flatten() { br; span.quiet { (more) } }
        }
    }
}

/// A statement's notices and its error. The lack of a majority has its own banner.
pub fn messages(answer: &StatementAnswer) -> Markup {
    html! { @for said in answer.notices.iter().filter(|notice| NoticeTag::of(notice) != Some(NoticeTag::StaleMap)).chain(&answer.error) { (message(said)) } }
}

/// The first error, so that a list that could not be read does not pass for an empty one.
pub fn failure(answers: &[&StatementAnswer]) -> Markup {
    html! { @if let Some(error) = answers.iter().find_map(|answer| answer.error.as_ref()) { (message(error)) } }
}

pub fn time(text: &str) -> Markup {
    html! { @if let Some(shown) = readable::time(text) { time datetime=(text) { (shown) } } @else if text.is_empty() { "–" } @else { (text) } }
}

pub fn time_of(unix_ms: u64) -> Markup {
    time(&iso8601(unix_ms))
}

pub fn amount(value: Option<f64>, show: impl Fn(f64) -> String) -> String {
    value.map_or("–".to_owned(), show)
}

pub fn counted(count: usize, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { many })
}

/// The map allows only names that need no escaping in a path.
pub fn database_link(name: &str) -> Markup {
    html! { a href={ "/console/databases/" (name) } { (name) } }
}

pub fn tenant_link(name: &str) -> Markup {
    html! { a href={ "/console/tenants/" (name) } { (name) } }
}

pub fn node_link(name: &str) -> Markup {
    html! { @if name.is_empty() { "–" } @else { a href=(address("/console/nodes", [("q", name)])) { (name) } } }
}

pub fn action_link(action: &str, target: &str, text: &str) -> Markup {
    html! { a.button href=(address(&format!("/console/actions/{action}"), [("target", target)])) aria-label={ (text) " " (target) } { (text) } }
}

/// What a row of `SHOW STATUS` says is wrong, and its next step.
pub fn problem_text(problem: AnswerRow<'_>) -> Markup {
    html! { (problem.text("detail")) br; strong { (problem.text("next_step")) } }
}

/// The row of `SHOW STATUS` about a node or a database, if it has a problem.
pub fn problem<'a>(status: &'a StatementAnswer, subject: &str, name: &str) -> Option<AnswerRow<'a>> {
    status.rows().find(|row| row.text("subject") == subject && row.text("name") == name)
}

pub fn lacks_majority(status: &StatementAnswer) -> bool {
    status.rows().next().is_some_and(|cluster| cluster.text("state") == "no majority")
}

/// A title that ends with `#` is of numbers.
pub fn table(label: &str, titles: &[&str], rows: Markup) -> Markup {
    html! {
        div.table role="region" aria-label=(label) tabindex="0" {
            table {
                thead { tr { @for title in titles { th.number[title.ends_with('#')] scope="col" { (title.trim_end_matches('#')) } } } }
                tbody { (rows) }
            }
        }
    }
}

/// The rows that match the search and are on the page that was asked for, and the controls for both.
pub struct ListPage<T> {
    pub rows: Vec<T>,
    pub search: Markup,
    pub pages: Markup,
}

impl PageVisit {
    pub fn list<T>(
        &self,
        what: &str,
        all: impl Iterator<Item = T>,
        words: impl Fn(&T) -> String,
    ) -> ListPage<T> {
        let wanted = self.query.get("q").to_lowercase();
        let matches = |row: &T| {
            let words = words(row).to_lowercase();
            wanted.split_whitespace().all(|word| words.contains(word))
        };
        let found = Vec::from_iter(all.filter(|row| wanted.is_empty() || matches(row)));
        let (count, last) = (found.len(), found.len().div_ceil(PAGE_ROWS).max(1));
        let page = self.query.get("page").parse::<usize>().unwrap_or(1).clamp(1, last);
        let kept = || {
            self.query
                .0
                .iter()
                .map(|(name, value)| (name.as_str(), value.as_str()))
                .filter(|(name, _)| *name != "page")
        };
        let link = |page: usize, text: &str| {
            let number = page.to_string();
            html! { a.button href=(address(&self.path, Vec::from_iter(kept()).into_iter().chain([("page", number.as_str())]))) { (text) } }
        };
        let search = html! {
            form.search role="search" action=(self.path) {
                input type="search" name="q" value=(self.query.get("q")) aria-label={ "Search " (what) } placeholder={ "Search " (what) };
                button { "Search" }
            }
        };
        let pages = html! {
            @if count == 0 { p.quiet { "No " (what) @if !wanted.is_empty() { " match this search" } "." } }
            @if last > 1 {
                nav.pages aria-label="Pages" {
                    span.quiet { ((page - 1) * PAGE_ROWS + 1) " to " (count.min(page * PAGE_ROWS)) " of " (count) }
                    @if page > 1 { (link(page - 1, "Previous")) }
                    @if page < last { (link(page + 1, "Next")) }
                }
            }
        };
        ListPage {
            rows: found.into_iter().skip((page - 1) * PAGE_ROWS).take(PAGE_ROWS).collect(),
            search,
            pages,
        }
    }
}
