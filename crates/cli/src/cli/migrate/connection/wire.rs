//! The few messages of PostgreSQL's protocol that come before a session is handed on.

use anyhow::{Context, ensure};
use std::collections::BTreeMap;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

pub const MAX_MESSAGE_BYTES: usize = 64 << 10;
/// The code of `AuthenticationOk`.
pub const ACCEPTED: u32 = 0;
const PROTOCOL_3_0: [u8; 4] = [0, 3, 0, 0];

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

pub fn message(kind: u8, body: &[u8]) -> Vec<u8> {
    [&[kind][..], &(body.len() as u32 + 4).to_be_bytes(), body].concat()
}

pub async fn send(stream: &mut dyn ServerIo, bytes: &[u8]) -> std::io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

async fn read_body(stream: &mut dyn ServerIo) -> anyhow::Result<Vec<u8>> {
    let length = stream.read_u32().await? as usize;
    ensure!((4..=MAX_MESSAGE_BYTES).contains(&length), "the answer is not PostgreSQL's");
    let mut body = vec![0; length - 4];
    stream.read_exact(&mut body).await?;
    Ok(body)
}

/// Returns the message's type and body. An `ErrorResponse` becomes a [`ServerRefusal`].
pub async fn receive(stream: &mut dyn ServerIo) -> anyhow::Result<(u8, Vec<u8>)> {
    let kind = stream.read_u8().await.context("the connection was closed")?;
    let body = read_body(stream).await?;
    if kind != b'E' {
        return Ok((kind, body));
    }
    let fields = String::from_utf8_lossy(&body);
    let field = |letter: char| fields.split('\0').find_map(|field| field.strip_prefix(letter));
    let text = Vec::from_iter(['M', 'D', 'H'].into_iter().filter_map(field)).join(". ");
    Err(ServerRefusal { code: field('C').unwrap_or_default().to_owned(), text }.into())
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
    let body = read_body(stream).await?;
    let pairs = body.strip_prefix(&PROTOCOL_3_0).context("only protocol 3.0 is supported")?;
    let words = Vec::from_iter(str::from_utf8(pairs)?.split('\0'));
    Ok(words.chunks_exact(2).map(|pair| (pair[0].to_owned(), pair[1].to_owned())).collect())
}
