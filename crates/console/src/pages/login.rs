//! Logging in and out.

use super::frame::document;
use super::parts::message;
use super::visit::{FormFields, cookie, cookie_name};
use crate::guard::read_body;
use crate::peer::HttpPeer;
use crate::sessions::LIFETIME_MS;
use crate::state::Console;
use axum::Extension;
use axum::body::Body;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse, Redirect, Response};
use maud::html;
use quorate_admin::auth::HttpCredentials;
use quorate_model::SqlError;
use std::sync::Arc;

fn page(console: &Console, fields: &FormFields, refusal: Option<SqlError>) -> Response {
    let body = html! {
        body {
            main.login {
                h1 { img src="/console/icon.svg" alt="" width="32" height="32"; "Quorate" }
                form.card method="post" action="/console/login" {
                    @if let Some(refusal) = &refusal { div role="alert" { (message(refusal)) } }
                    label { "Operator" input name="user" value=(fields.get("user")) autocomplete="username" autocapitalize="none" required autofocus; }
                    label { "Password" input name="password" type="password" autocomplete="current-password" required; }
                    input type="hidden" name="next" value=(fields.get("next"));
                    button.primary { "Log in" }
                }
                p.quiet { "This is node " (console.admin.context().config().name) ". Use a login of its admin port." }
            }
        }
    };
    (if refusal.is_some() { StatusCode::FORBIDDEN } else { StatusCode::OK }, document("Log in", body))
        .into_response()
}

pub async fn form(Extension(console): Extension<Arc<Console>>, uri: Uri) -> Response {
    page(&console, &FormFields::parse(uri.query().unwrap_or_default().as_bytes()), None)
}

fn with_cookie(headers: &HeaderMap, peer: &HttpPeer, value: &str, to: &str) -> Response {
    let seconds = if value.is_empty() { 0 } else { LIFETIME_MS / 1_000 };
    let secure = if peer.is_encrypted() { "; Secure" } else { "" };
    // Lax, so that a link from an alert opens its page.
    let cookie = format!(
        "{}={value}; Path=/console; Max-Age={seconds}; HttpOnly; SameSite=Lax{secure}",
        cookie_name(headers)
    );
    ([("set-cookie", cookie)], Redirect::to(to)).into_response()
}

pub async fn log_in(
    Extension(console): Extension<Arc<Console>>,
    Extension(peer): Extension<HttpPeer>,
    headers: HeaderMap,
    body: Body,
) -> Response {
    let fields = match read_body(body).await {
        Ok(body) => FormFields::parse(&body),
        Err(error) => return page(&console, &FormFields::default(), Some(error)),
    };
    let (user, password) =
        (fields.get("user").to_owned(), fields.0.get("password").cloned().unwrap_or_default());
    match console.admin.log_in_over_http(peer.address, HttpCredentials::Password { user, password }).await {
        Ok(caller) => {
            let cookie = hex::encode(rand::random::<[u8; 32]>());
            console.sessions.lock().begin(&cookie, caller, console.admin.context().now_ms());
            let is_own = |next: &&str| {
                next.starts_with("/console") && next.bytes().all(|byte| byte.is_ascii_graphic())
            };
            with_cookie(
                &headers,
                &peer,
                &cookie,
                Some(fields.get("next")).filter(is_own).unwrap_or("/console"),
            )
        }
        Err(refusal) => page(&console, &fields, Some(refusal)),
    }
}

pub async fn log_out(
    Extension(console): Extension<Arc<Console>>,
    Extension(peer): Extension<HttpPeer>,
    headers: HeaderMap,
) -> Response {
    console.sessions.lock().end(cookie(&headers).unwrap_or_default());
    with_cookie(&headers, &peer, "", "/console/login")
}
