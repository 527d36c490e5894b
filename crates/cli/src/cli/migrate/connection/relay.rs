//! Lends a login to one run of a program. The program connects to a loopback port with a random password, and gets
//! sessions that the command has opened. It never sees the login's own password or keys.

use super::authentication::CLEARTEXT;
use super::connect::connect;
use super::dump_queries::relay_dump;
use super::parameters::LoginParameters;
use super::settings::LoginSettings;
use super::wire::{MAX_MESSAGE_BYTES, read_startup, receive, send};
use anyhow::ensure;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_pg_wire::{error_response, message};
use quorate_transport::certificate::fingerprint;
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::io::copy_bidirectional_with_sizes;
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;

/// A program has one connection for each of at most 64 jobs, and one more.
const MAX_CONNECTIONS: usize = 256;
const PASSWORD_LIMIT: Duration = Duration::from_secs(30);

pub struct ProgramRelay {
    listener: TcpListener,
    password: String,
    settings: LoginSettings,
    is_dump: bool,
}

impl ProgramRelay {
    /// Points the program at a new relay.
    pub async fn for_program(
        command: &mut Command,
        settings: LoginSettings,
    ) -> std::io::Result<ProgramRelay> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let password = quorate_config::hex(rand::random::<[u8; 16]>());
        let mut place = LoginParameters::of_addresses(&listener.local_addr()?.to_string());
        for name in ["user", "dbname"] {
            place.set(name, settings.get(name).unwrap_or_default());
        }
        command.args(["--no-password", "--dbname", &place.url()]);
        command.env("PGPASSWORD", &password).env("PGSSLMODE", "disable").env("PGGSSENCMODE", "disable");
        let program = std::path::Path::new(command.as_std().get_program());
        // pg_dumpall starts a pg_dump for each database, which connects here too.
        let is_dump = program.ends_with("pg_dump") || program.ends_with("pg_dumpall");
        Ok(ProgramRelay { listener, password, settings, is_dump })
    }

    /// Runs until it is dropped, or until the listener fails.
    pub async fn serve(&self) -> std::io::Error {
        let mut open = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = self.listener.accept(), if open.len() < MAX_CONNECTIONS => match accepted {
                    Ok((program, _)) => open.push(self.carry(program)),
                    Err(error) => return error,
                },
                // The program reports a connection that it has lost.
                Some(_) = open.next() => {}
            }
        }
    }

    async fn admit(&self, program: &mut TcpStream) -> anyhow::Result<LoginSettings> {
        let startup = read_startup(program).await?;
        send(program, &message(b'R', &CLEARTEXT.to_be_bytes())).await?;
        let (_, given) = receive(program).await?;
        // The time that a comparison of hashes takes tells nothing about the password.
        ensure!(
            fingerprint(&given) == fingerprint(format!("{}\0", self.password).as_bytes()),
            "wrong password"
        );
        let mut settings = self.settings.clone();
        // pg_dumpall visits every database, and a dump is in its database's encoding.
        for (parameter, sent) in [("dbname", "database"), ("client_encoding", "client_encoding")] {
            settings.0.set(parameter, startup.get(sent).map_or("", String::as_str));
        }
        Ok(settings)
    }

    async fn carry(&self, mut program: TcpStream) -> anyhow::Result<()> {
        program.set_nodelay(true)?;
        let settings = tokio::time::timeout(PASSWORD_LIMIT, self.admit(&mut program)).await??;
        let mut server = match connect(&settings).await {
            Ok(server) => server,
            Err(error) => {
                let refusal = error_response("FATAL", "08001", &format!("{error:#}"));
                return Ok(send(&mut program, &refusal).await?);
            }
        };
        send(&mut program, &server.greeting).await?;
        if self.is_dump {
            return Ok(relay_dump(program, server.stream).await?);
        }
        copy_bidirectional_with_sizes(&mut program, &mut server.stream, MAX_MESSAGE_BYTES, MAX_MESSAGE_BYTES)
            .await?;
        Ok(())
    }
}
