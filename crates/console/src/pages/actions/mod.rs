//! What the console changes. A GET shows the statement and its check, and a POST of the same fields runs it.

mod checks;
mod statement;

use super::events::progress;
use super::parts::{failure, message};
use super::visit::{FormFields, PageVisit};
use crate::answer::StatementAnswer;
use crate::guard::read_body;
use axum::body::Body;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use maud::html;
use quorate_admin::parser::parse_bound;
use statement::ActionStatements;

pub async fn check(visit: PageVisit, Path(action): Path<String>) -> Response {
    let mut fields = visit.query.clone();
    fields.0.insert("key".to_owned(), format!("console-{:08x}", rand::random::<u32>()));
    if action == "restore" && fields.get("copy").is_empty() {
        let copy = format!("{}_restored", fields.get("target").rsplit('.').next().unwrap_or_default());
        fields.0.insert("copy".to_owned(), copy);
    }
    let Some(ActionStatements { title, statement, check }) = statement::of(&action, &fields) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let [status, found, balance] = visit
        .ask(["SHOW STATUS", &check, if action == "rebalance" { "SHOW BALANCE" } else { "SELECT 1" }])
        .await;
    let options = checks::options(&action, &fields, &found);
    // "5 minutes ago" would be a later time when the button is pressed.
    if let Some(row) = found.rows().next().filter(|_| action == "restore" && !fields.get("time").is_empty()) {
        fields.0.insert("time".to_owned(), row.text("as_of").to_owned());
    }
    let statement = statement::of(&action, &fields).map_or(statement, |pinned| pinned.statement);
    let needed = parse_bound(&statement, &[]).map(|parsed| parsed.permission(visit.operator()).role);
    let lacking = needed.ok().filter(|needed| visit.role < *needed);
    let content = html! {
        h1 { (title) }
        @if let Some(options) = options {
            form.card.options id="options" action=(visit.path) {
                input type="hidden" name="target" value=(fields.get("target"));
                (options)
                button { "Check again" }
            }
        }
        h2 { "Check" }
        p { code { (check) } }
        (checks::findings(&action, &fields, &found, &balance))
        h2 { "Statement" }
        form.card method="post" action=(visit.path) {
            pre { code { (statement) } }
            @for (name, value) in &fields.0 { input type="hidden" name=(name) value=(value); }
            @if let Some(needed) = lacking { p.message.degraded { "This takes the role " (needed.name()) ", and you have " (visit.role.name()) "." } }
            p.message.note id="changed" role="status" hidden { "The options have changed. Check again first." }
            button.primary id="run" disabled[lacking.is_some() || found.error.is_some()] { "Run this statement" }
        }
    };
    visit.page(&title, &status, content).into_response()
}

pub async fn run(visit: PageVisit, Path(action): Path<String>, body: Body) -> Response {
    let fields = match read_body(body).await {
        Ok(body) => FormFields::parse(&body),
        Err(error) => return StatementAnswer::from(error).into_response(),
    };
    let Some(ActionStatements { title, statement, .. }) = statement::of(&action, &fields) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let [done] = visit.ask([&statement]).await;
    let ([status], progress) = tokio::join!(visit.ask(["SHOW STATUS"]), progress(&visit));
    let content = html! {
        h1 { (title) }
        pre { code { (statement) } }
        div role="alert" {
            @if done.error.is_none() { p.message.ok { "The cluster has accepted the statement, and goes on without this page." } }
            @for notice in &done.notices { (message(notice)) }
            (failure(&[&done]))
        }
        (progress)
    };
    (done.status(), visit.page(&title, &status, content)).into_response()
}
