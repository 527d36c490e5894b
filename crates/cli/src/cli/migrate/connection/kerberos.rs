//! Has psql answer a server's request for Kerberos, since the command has no GSSAPI library.
//!
//! psql connects to a loopback port. Only the tokens pass between it and the server, so it never gets the session.

use super::parameters::LoginParameters;
use super::settings::LoginSettings;
use super::wire::{ACCEPTED, ServerIo, read_request, read_startup, receive, send};
use crate::cli::migrate::unprivileged;
use crate::failure::hinted;
use anyhow::ensure;
use quorate_pg_wire::message;
use quorate_reconfig_agent::instance::package_directories;
use std::net::Ipv4Addr;
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;

pub const GSS: u32 = 7;
const GSS_CONTINUE: u32 = 8;
pub const SSPI: u32 = 9;

/// `host` is the name in the server's principal.
pub async fn log_in(server: &mut dyn ServerIo, settings: &LoginSettings, host: &str) -> anyhow::Result<()> {
    ensure!(
        !rustix::process::geteuid().is_root(),
        hinted(
            "the server asks for Kerberos, which root cannot use",
            "run kinit and this command as another user, with --url"
        )
    );
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let mut place = LoginParameters::of_addresses(&listener.local_addr()?.to_string());
    place.set("hostaddr", "127.0.0.1");
    place.set("host", host);
    place.set("user", settings.get("user").unwrap_or_default());
    place.set("krbsrvname", settings.get("krbsrvname").unwrap_or("postgres"));
    place.set("sslmode", "disable");
    place.set("gssencmode", "disable");
    // psql checks the server's token, so the login counts only if psql succeeds too.
    tokio::try_join!(run_psql(&place), pass_tokens(&listener, server)).map(drop)
}

async fn run_psql(place: &LoginParameters) -> anyhow::Result<()> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories = std::env::split_paths(&path).chain(package_directories());
    let program = directories.map(|directory| directory.join("psql")).find(|file| file.exists());
    let program =
        program.ok_or_else(|| hinted("the server asks for Kerberos, which needs psql", "add it to PATH"))?;
    let mut psql = Command::from(unprivileged::command(&program)?);
    psql.envs(std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"KRB5")));
    psql.args(["--no-psqlrc", "--no-password", "--dbname", &place.url()]).kill_on_drop(true);
    let output = psql.output().await?;
    let complaint = String::from_utf8_lossy(&output.stderr);
    // The first part of libpq's message names the loopback port.
    let reason = complaint.split_once("failed: ").map_or(&*complaint, |(_, reason)| reason).trim();
    ensure!(
        output.status.success(),
        hinted(format!("Kerberos has failed: {reason}"), "get a ticket by kinit")
    );
    Ok(())
}

/// Returns psql's connection, which must stay open until psql has ended.
async fn pass_tokens(listener: &TcpListener, server: &mut dyn ServerIo) -> anyhow::Result<TcpStream> {
    let (mut psql, _) = listener.accept().await?;
    read_startup(&mut psql).await?;
    send(&mut psql, &message(b'R', &GSS.to_be_bytes())).await?;
    let Ok((b'p', token)) = receive(&mut psql).await else {
        // psql has given up, and `run_psql` reports why.
        return std::future::pending().await;
    };
    send(server, &message(b'p', &token)).await?;
    let mut answers = Vec::new();
    for wanted in [GSS_CONTINUE, ACCEPTED] {
        let (code, data) = read_request(server).await?;
        ensure!(code == wanted, "the server does not follow the steps of Kerberos");
        answers.extend(message(b'R', &[&code.to_be_bytes()[..], &data[..]].concat()));
    }
    answers.extend(message(b'Z', b"I"));
    send(&mut psql, &answers).await?;
    Ok(psql)
}
