//! Why is this tenant slow?

use super::charts;
use super::events::event_list;
use super::frame::ConsolePage;
use super::parts::{
    amount, badge, database_link, failure, messages, node_link, problem_text, table, tenant_link, time,
};
use super::visit::{PageVisit, quoted};
use crate::answer::{AnswerRow, StatementAnswer};
use axum::extract::Path;
use axum::http::StatusCode;
use maud::{Markup, html};
use quorate_admin::readable;
use quorate_model::EventKind;
use std::collections::{BTreeMap, BTreeSet};

const SHOWN: usize = 50;
const EVENTS: usize = 5;

/// A column of `SHOW SERVER`: its title, its name, how it is shown, and whether its budget holds on each node by itself.
type Usage = (&'static str, &'static str, fn(f64) -> String, bool);
const USAGES: [Usage; 6] = [
    ("Sessions", "sessions", readable::number, false),
    ("Storage", "storage_bytes", readable::bytes, false),
    ("WAL a second", "wal_bytes_per_s", readable::bytes, false),
    ("CPUs", "cpu", readable::number, true),
    ("Memory", "memory_bytes", readable::bytes, true),
    ("Temporary files", "temp_bytes", readable::bytes, true),
];

/// Of `server` or `server.database`.
fn server_of(name: &str) -> &str {
    name.split('.').next().unwrap_or_default()
}

fn effect(mode: &str) -> &'static str {
    match mode {
        "no-insert-update" => "Its inserts and updates are refused; it can still read and delete.",
        "no-writes" => "All its writes are refused; it can still read.",
        "nothing" => "All its statements are refused.",
        _ => "Single requests may wait or be refused.",
    }
}

pub async fn list(visit: PageVisit) -> ConsolePage {
    let [status, servers, databases, throttle] =
        visit.ask(["SHOW STATUS", "SHOW SERVERS", "SHOW DATABASES", "SHOW THROTTLE"]).await;
    let throttled = BTreeSet::from_iter(
        throttle.rows().filter(|row| !row.text("since").is_empty()).map(|row| server_of(row.text("tenant"))),
    );
    let mut sums = BTreeMap::<&str, [f64; 2]>::new();
    for database in databases.rows() {
        let sum = sums.entry(database.text("server")).or_default();
        *sum = [
            sum[0] + database.number("sessions").unwrap_or(0.0),
            sum[1] + database.number("size_bytes").unwrap_or(0.0),
        ];
    }
    let mut all = Vec::from_iter(servers.rows());
    all.sort_by_key(|server| (!throttled.contains(server.text("server")), server.text("server")));
    let list = visit.list("tenants", all.into_iter(), |server| server.text("server").to_owned());
    let rows = html! {
        @for server in &list.rows {
            @let name = server.text("server");
            @let [sessions, bytes] = sums.get(name).copied().unwrap_or_default();
            tr {
                th scope="row" { (tenant_link(name)) }
                td { @if throttled.contains(name) { (badge("degraded", "at a limit")) } @else { "–" } }
                td.number { (amount(server.number("databases"), readable::number)) }
                td.number { (sessions) }
                td.number { (readable::bytes(bytes)) }
            }
        }
    };
    let content = html! {
        div.heading { h1 { "Tenants" } (list.search) }
        (failure(&[&servers])) (messages(&throttle))
        @if !list.rows.is_empty() { (table("List of tenants", &["Logical server", "Throttling", "Databases#", "Sessions#", "Size#"], rows)) }
        (list.pages)
    };
    visit.page("Tenants", &status, content)
}

fn budget(databases: &[AnswerRow<'_>], budget: AnswerRow<'_>) -> Markup {
    let meter = |(title, column, show, is_per_node): Usage| {
        let mut sums = BTreeMap::<&str, f64>::new();
        for database in databases {
            *sums.entry(if is_per_node { database.text("primary") } else { "" }).or_default() +=
                database.number(column).unwrap_or(0.0);
        }
        let (used, limit) = (sums.into_values().fold(0.0, f64::max), budget.number(column));
        let text = limit.map_or(format!("{}, no limit", show(used)), |limit| {
            format!("{} of {}", show(used), show(limit))
        });
        charts::meter(title, Some(limit.map_or(0.0, |limit| used / limit.max(f64::MIN_POSITIVE))), &text)
    };
    html! {
        div.card.budget {
            @for usage in USAGES { (meter(usage)) }
            p.quiet { "The last three are of the node where it uses most, because their budget holds on each node." }
        }
    }
}

fn causes(
    name: &str,
    limits: &[AnswerRow<'_>],
    databases: &[AnswerRow<'_>],
    status: &StatementAnswer,
) -> Markup {
    let incidents = Vec::from_iter(limits.iter().filter(|row| !row.text("since").is_empty()));
    let is_own = |row: &AnswerRow<'_>| match row.text("subject") {
        "node" => databases.iter().any(|database| database.text("primary") == row.text("name")),
        subject => {
            subject == "database"
                && server_of(row.text("name")) == name
                && !["throttled", "slowed"].contains(&row.text("state"))
        }
    };
    let problems = Vec::from_iter(status.rows().filter(is_own));
    html! {
        @for incident in incidents.iter().take(SHOWN) {
            p.message.degraded {
                strong { (incident.text("message")) "." } br;
                (effect(incident.text("mode"))) " Since " (time(incident.text("since"))) ", on " (incident.text("node")) "."
            }
        }
        @for problem in problems.iter().take(SHOWN) {
            p class={ "message " (problem.text("severity")) } { (problem.text("name")) " is " (problem.text("state")) ". " (problem_text(*problem)) }
        }
        @if incidents.is_empty() && problems.is_empty() {
            p.message.ok {
                "No statement of this tenant is being delayed or refused. If it is slow, compare its CPUs with their limit below, which slows it without an error. "
                "Then look for locks and long statements with " code { "SHOW SESSIONS OF " (quoted(name)) } "."
            }
        }
    }
}

pub async fn one(visit: PageVisit, Path(name): Path<String>) -> (StatusCode, ConsolePage) {
    let [status, server, throttle, events] = visit
        .ask(["SHOW STATUS", &format!("SHOW SERVER {}", quoted(&name)), "SHOW THROTTLE", "SHOW EVENTS"])
        .await;
    let rows = Vec::from_iter(server.rows());
    let [databases @ .., _total, limits_of_server] = &rows[..] else {
        return (server.status(), visit.page(&name, &status, html! { h1 { (name) } (messages(&server)) }));
    };
    let limits = Vec::from_iter(throttle.rows().filter(|row| server_of(row.text("tenant")) == name));
    let of_databases = Vec::from_iter(limits.iter().filter(|row| row.text("tenant") != name).take(SHOWN));
    let throttling_events = [EventKind::Throttled.name(), EventKind::Unthrottled.name()];
    let is_throttling = |event: &AnswerRow<'_>| {
        throttling_events.contains(&event.text("event")) && server_of(event.text("database")) == name
    };
    let events = Vec::from_iter(events.rows().rev().filter(is_throttling).take(EVENTS));
    let list = visit.list("databases", databases.iter(), |database| database.text("database").to_owned());
    let titles = [
        "Database",
        "Primary",
        "Sessions#",
        "Storage#",
        "WAL a second#",
        "CPUs#",
        "Memory#",
        "Temporary files#",
    ];
    let content = html! {
        div.heading { h1 { "Tenant " (name) } }
        (messages(&server))
        (causes(&name, &limits, databases, &status))
        h2 { "Use against its budget" }
        (budget(databases, *limits_of_server))
        div.heading { h2 { "Databases" } @if databases.len() > SHOWN { (list.search) } }
        @if !list.rows.is_empty() {
            (table("Use of each database", &titles, html! {
                @for database in &list.rows {
                    tr {
                        th scope="row" { (database_link(&format!("{name}.{}", database.text("database")))) }
                        td { (node_link(database.text("primary"))) }
                        @for (_, column, show, _) in USAGES { td.number { (amount(database.number(column), show)) } }
                    }
                }
            }))
        }
        (list.pages)
        @if !of_databases.is_empty() {
            h2 { "Limits of its databases" }
            (table("List of limits", &["Database", "Resource", "Use#", "Promised#", "At most#", "Incidents#"], html! {
                @for limit in of_databases {
                    tr {
                        th scope="row" { (limit.text("tenant")) }
                        td { (limit.text("resource").replace('-', " ")) }
                        @for column in ["use", "promised", "at_most"] { td.number { (Some(limit.text(column)).filter(|text| !text.is_empty()).unwrap_or("–")) } }
                        td.number { (amount(limit.number("incidents"), readable::number)) }
                    }
                }
            }))
        }
        @if !events.is_empty() { h2 { "Latest throttling" } (event_list(events.into_iter())) }
    };
    (StatusCode::OK, visit.page(&name, &status, content))
}
