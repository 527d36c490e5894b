//! The few messages of PostgreSQL's protocol that come before a session is handed on.

use anyhow::Context;
use quorate_pg_wire::{PROTOCOL_3_0, error_field, read_message, startup_parameters};
use std::collections::BTreeMap;
use std::io;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

pub const MAX_MESSAGE_BYTES: usize = 64 << 10;
/// The code of `AuthenticationOk`.
pub const ACCEPTED: u32 = 0;

pub trait ServerIo: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> ServerIo for T {}
pub type ServerStream = Box<dyn ServerIo>;

/// An error that the server has sent. It leaves out the statement and the context, which may hold a password.
#[derive(Debug, thiserror::Error)]
#[error("{text} ({code})")]
pub struct ServerRefusal {
    pub code: String,
    pub text: String,
}

impl ServerRefusal {
    /// A failover, a shutdown or a shortage says nothing about the statement.
    pub fn is_transient(&self) -> bool {
        ["08", "40", "53", "57"].iter().any(|class| self.code.starts_with(class))
    }
}

pub async fn send(stream: &mut dyn ServerIo, bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

fn unreadable(error: io::Error) -> anyhow::Error {
    match error.get_ref().is_some_and(|cause| cause.is::<quorate_pg_wire::Malformed>()) {
        true => anyhow::anyhow!("the answer is not PostgreSQL's"),
        false => anyhow::Error::new(error).context("the connection was closed"),
    }
}

/// Returns the message's type and body. An `ErrorResponse` becomes a [`ServerRefusal`].
pub async fn receive(stream: &mut dyn ServerIo) -> anyhow::Result<(u8, Vec<u8>)> {
    let (kind, body) = read_message(stream, MAX_MESSAGE_BYTES).await.map_err(unreadable)?;
    if kind != b'E' {
        return Ok((kind, body));
    }
    let field = |letter| error_field(&body, letter);
    let text = b"MDH"
        .iter()
        .copied()
        .filter_map(field)
        .reduce(|text, next| format!("{}. {next}", text.trim_end_matches('.')));
    Err(ServerRefusal { code: field(b'C').unwrap_or_default(), text: text.unwrap_or_default() }.into())
}

/// Returns the code and the data of an authentication request.
pub async fn read_request(stream: &mut dyn ServerIo) -> anyhow::Result<(u32, Vec<u8>)> {
    let (kind, body) = receive(stream).await?;
    let parts = body.split_first_chunk::<4>().filter(|_| kind == b'R');
    let (code, data) = parts.context("the answer is not PostgreSQL's")?;
    Ok((u32::from_be_bytes(*code), data.to_vec()))
}

/// Returns the parameters of a client's `StartupMessage`.
pub async fn read_startup(stream: &mut dyn ServerIo) -> anyhow::Result<BTreeMap<String, String>> {
    let body = quorate_pg_wire::read_startup(stream).await.map_err(unreadable)?;
    let pairs = body.strip_prefix(&PROTOCOL_3_0.to_be_bytes()).context("only protocol 3.0 is supported")?;
    let mut parameters = BTreeMap::new();
    for (name, value) in startup_parameters(pairs).context("the startup packet is incomplete")? {
        parameters.insert(str::from_utf8(name)?.to_owned(), str::from_utf8(value)?.to_owned());
    }
    Ok(parameters)
}
