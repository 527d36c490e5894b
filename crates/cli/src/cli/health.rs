//! `quorate health`: a health check for images that have no HTTP client.

use super::output::say;
use super::{CommonArgs, exit, node};
use clap::Args;
use quorate_node::{address, http};
use serde_json::Value;
use std::net::SocketAddr;
use std::path::Path;

#[derive(Args)]
pub struct HealthArgs {
    /// Succeed as long as the daemon answers, also without a majority.
    #[arg(long)]
    live: bool,
    #[command(flatten)]
    common: CommonArgs,
}

pub async fn run(args: HealthArgs) -> anyhow::Result<()> {
    let port = address::local(http_port(&args.common.config)?);
    let (is_ok, body) =
        http::get(port, if args.live { "/livez" } else { "/healthz" }).await.map_err(|error| {
            let hint = "start it with \"systemctl start quorate\"; \"journalctl -u quorate\" shows its log";
            exit::with_hint(exit::UNREACHED, format!("the daemon does not answer at {port}: {error}"), hint)
        })?;
    let body: Value = serde_json::from_str(&body).unwrap_or_default();
    let state = body["reason"].as_str().unwrap_or(if args.live { "alive" } else { "serving" });
    let fields = ["node", "status", "reason", "warnings"].map(|name| (name, body[name].clone()));
    args.common
        .output
        .record(&format!("{}: {state}", body["node"].as_str().unwrap_or("the node")), &fields)?;
    for warning in body["warnings"].as_array().into_iter().flatten().filter_map(Value::as_str) {
        say(&format!("warning: {warning}"));
    }
    // Scripts wait for a restarted node before they undrain it.
    if is_ok || body["status"] == "drained" { Ok(()) } else { Err(exit::with(exit::NO_MAJORITY, "")) }
}

/// A probe must not restart a healthy daemon because its file is being edited, so a single valid line suffices.
fn http_port(config: &Path) -> anyhow::Result<SocketAddr> {
    node::load(config).map(|config| config.listen.http).or_else(|error| {
        let port_in = |line: &str| line.parse::<toml::Table>().ok()?.get("http")?.as_str()?.parse().ok();
        let text = std::fs::read_to_string(config).unwrap_or_default();
        let Some(port) = text.lines().find_map(port_in) else {
            return Err(exit::with_error(exit::UNREACHED, error));
        };
        say(&format!("warning: the next start would fail: {error:#}"));
        Ok(port)
    })
}
