//! A raw protocol client, which exposes every message of a reply in order.

use super::program::{ProgramMessage, Segment};
use super::reply::{ReplyError, ReplyMessage, SegmentReply};
use crate::Endpoint;
use anyhow::{Context, bail, ensure};
use postgres_protocol::authentication::sasl::{ChannelBinding, ScramSha256};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Longer than a client is held by default (30 s).
const ANSWER_LIMIT: Duration = Duration::from_secs(45);
const PROTOCOL: i32 = 3 << 16;

pub struct WireClient {
    stream: TcpStream,
    received: Vec<u8>,
    closed: bool,
    reported: BTreeMap<String, String>,
    /// Payloads of notifications, in their order.
    pub notified: Vec<String>,
}

impl WireClient {
    /// `parameters` are added to the startup packet.
    pub async fn connect(at: &Endpoint, parameters: &[(&str, &str)]) -> anyhow::Result<WireClient> {
        let stream = TcpStream::connect((at.host.as_str(), at.port)).await?;
        stream.set_nodelay(true)?;
        let mut client = WireClient {
            stream,
            received: Vec::new(),
            closed: false,
            reported: BTreeMap::new(),
            notified: Vec::new(),
        };
        let mut body = PROTOCOL.to_be_bytes().to_vec();
        let own = [("user", at.user.as_str()), ("database", at.database.as_str())];
        for text in own.iter().chain(parameters).flat_map(|(name, value)| [name, value]) {
            string(&mut body, text);
        }
        body.push(0);
        client.write(&framed(None, &body)).await?;
        client.authenticate(at.password.as_bytes()).await?;
        let ready = client.answer("").await?;
        ensure!(ready.status() == Some('I'), "no session at port {}: {ready}", at.port);
        Ok(client)
    }

    async fn authenticate(&mut self, password: &[u8]) -> anyhow::Result<()> {
        let mut scram = ScramSha256::new(password, ChannelBinding::unsupported());
        loop {
            let (tag, body) = self.message().await?.context("closed while logging in")?;
            if tag == b'E' {
                bail!("not logged in: {}", ReplyMessage::Failed(problem(&body)));
            }
            let kind = body.first_chunk().map(|kind| i32::from_be_bytes(*kind));
            let data = body.get(4..).unwrap_or_default();
            match (tag, kind) {
                (b'R', Some(0)) => return Ok(()),
                (b'R', Some(10)) => {
                    let first = scram.message();
                    let length = i32::try_from(first.len())?.to_be_bytes();
                    let reply = [b"SCRAM-SHA-256\0", &length[..], first].concat();
                    self.write(&framed(Some(b'p'), &reply)).await?;
                }
                (b'R', Some(11)) => {
                    scram.update(data)?;
                    let last = scram.message().to_vec();
                    self.write(&framed(Some(b'p'), &last)).await?;
                }
                (b'R', Some(12)) => scram.finish(data)?,
                _ => bail!("message {:?} while logging in", char::from(tag)),
            }
        }
    }

    /// Sends the segments in one write and returns a reply for each, until the connection ends.
    pub async fn exchange(&mut self, segments: &[Segment]) -> anyhow::Result<Vec<SegmentReply>> {
        // Writing to a closed socket causes a reset, which discards the server's last messages.
        self.take_arrived()?;
        if !self.closed {
            let bytes: Vec<u8> =
                segments.iter().flat_map(|segment| &segment.messages).flat_map(encoded).collect();
            if self.stream.write_all(&bytes).await.is_err() {
                self.closed = true;
            }
        }
        let mut answers = Vec::new();
        for segment in segments {
            let answer = self.answer(&segment.copy).await?;
            let over = answer.status().is_none();
            answers.push(answer);
            if over {
                break;
            }
        }
        Ok(answers)
    }

    /// Collects notifications until the connection has been idle for `quiet`.
    pub async fn listen(&mut self, quiet: Duration) -> anyhow::Result<()> {
        while let Ok(message) = timeout(quiet, self.message()).await {
            match message? {
                Some((tag, body)) => drop(self.decode(tag, &body)),
                None => break,
            }
        }
        Ok(())
    }

    /// Sends Terminate and waits for the server to close.
    pub async fn end(mut self) -> anyhow::Result<()> {
        if self.write(&framed(Some(b'X'), &[])).await.is_ok() {
            while self.message().await.is_ok_and(|message| message.is_some()) {}
        }
        Ok(())
    }

    async fn answer(&mut self, copy: &str) -> anyhow::Result<SegmentReply> {
        let mut messages = Vec::new();
        while !matches!(messages.last(), Some(ReplyMessage::Ready(_) | ReplyMessage::Closed)) {
            let Some((tag, body)) = self.message().await? else {
                messages.push(ReplyMessage::Closed);
                break;
            };
            if tag == b'G' {
                let rows = [framed(Some(b'd'), copy.as_bytes()), framed(Some(b'c'), &[])].concat();
                self.write(&rows).await?;
            }
            messages.extend(self.decode(tag, &body));
        }
        Ok(SegmentReply { messages, reported: self.reported.clone() })
    }

    /// Returns None for messages that are not compared as part of the reply.
    fn decode(&mut self, tag: u8, body: &[u8]) -> Option<ReplyMessage> {
        let said = |what: &str| Some(ReplyMessage::Other(what.to_owned()));
        match tag {
            b'Z' => Some(ReplyMessage::Ready(body.first().copied().map_or('?', char::from))),
            b'E' => Some(ReplyMessage::Failed(problem(body))),
            b'S' => {
                let mut texts = strings(body);
                if let (Some(name), Some(value)) = (texts.next(), texts.next())
                    && SegmentReply::is_compared(&name)
                {
                    self.reported.insert(name, value);
                }
                None
            }
            b'A' => {
                let texts: Vec<String> = strings(body.get(4..).unwrap_or_default()).take(2).collect();
                self.notified.push(texts.join(" "));
                None
            }
            b'N' | b'K' | b'v' => None,
            b'D' => Some(ReplyMessage::Other(format!("row {}", row(body)))),
            b'T' => Some(ReplyMessage::Other(format!("columns {}", columns(body)))),
            b'C' => Some(ReplyMessage::Other(strings(body).next().unwrap_or_default())),
            b'd' => Some(ReplyMessage::Other(format!("copied {}", body.escape_ascii()))),
            b't' => Some(ReplyMessage::Other(format!("parameters {}", body.escape_ascii()))),
            b'1' => said("parsed"),
            b'2' => said("bound"),
            b'3' => said("closed"),
            b'n' => said("no data"),
            b'I' => said("empty"),
            b's' => said("suspended"),
            b'G' => said("copy in"),
            b'H' => said("copy out"),
            b'c' => said("copy done"),
            other => Some(ReplyMessage::Other(format!("message {:?}", char::from(other)))),
        }
    }

    async fn write(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        Ok(self.stream.write_all(bytes).await?)
    }

    fn take_arrived(&mut self) -> anyhow::Result<()> {
        let mut part = [0; 4096];
        loop {
            match self.stream.try_read(&mut part) {
                Ok(0) => self.closed = true,
                Ok(length) => {
                    self.received.extend_from_slice(&part[..length]);
                    continue;
                }
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
                Err(_) => self.closed = true,
            }
            return Ok(());
        }
    }

    /// Returns None at the end of the connection. Cancel safe.
    async fn message(&mut self) -> anyhow::Result<Option<(u8, Vec<u8>)>> {
        loop {
            if let Some(length) = self.received.get(1..5).and_then(|part| part.try_into().ok()) {
                let end = 1 + usize::try_from(i32::from_be_bytes(length)).context("a message's length")?;
                if self.received.len() >= end {
                    let rest = self.received.split_off(end);
                    let message = std::mem::replace(&mut self.received, rest);
                    return Ok(Some((message[0], message[5..].to_vec())));
                }
            }
            if self.closed {
                return Ok(None);
            }
            let read = timeout(ANSWER_LIMIT, self.stream.read_buf(&mut self.received)).await;
            let read = read.with_context(|| format!("no answer within {ANSWER_LIMIT:?}"))?;
            self.closed = !matches!(read, Ok(length) if length > 0);
        }
    }
}

fn framed(tag: Option<u8>, body: &[u8]) -> Vec<u8> {
    let length = (body.len() as u32 + 4).to_be_bytes();
    tag.into_iter().chain(length).chain(body.iter().copied()).collect()
}

fn string(out: &mut Vec<u8>, text: &str) {
    out.extend_from_slice(text.as_bytes());
    out.push(0);
}

fn encoded(ask: &ProgramMessage) -> Vec<u8> {
    let mut body = Vec::new();
    let tag = match ask {
        ProgramMessage::Query(text) => {
            string(&mut body, text);
            b'Q'
        }
        ProgramMessage::Parse { name, text } => {
            string(&mut body, name);
            string(&mut body, text);
            body.extend([0; 2]);
            b'P'
        }
        ProgramMessage::Bind { name, values, is_binary } => {
            let formats: &[u8] = if *is_binary { &[0, 1, 0, 1] } else { &[0, 0] };
            string(&mut body, "");
            string(&mut body, name);
            body.extend(formats);
            body.extend((values.len() as u16).to_be_bytes());
            for value in values {
                let number = value.parse().ok().filter(|_| *is_binary).map(i64::to_be_bytes);
                let bytes = number.as_ref().map_or(value.as_bytes(), |number| number);
                body.extend((bytes.len() as u32).to_be_bytes());
                body.extend(bytes);
            }
            body.extend(formats);
            b'B'
        }
        ProgramMessage::Describe(name) | ProgramMessage::Close(name) => {
            body.push(b'S');
            string(&mut body, name);
            if matches!(ask, ProgramMessage::Close(_)) { b'C' } else { b'D' }
        }
        ProgramMessage::Execute => {
            body.extend([0; 5]);
            b'E'
        }
        ProgramMessage::Sync => b'S',
    };
    framed(Some(tag), &body)
}

fn strings(body: &[u8]) -> impl Iterator<Item = String> {
    body.split(|byte| *byte == 0).map(|text| text.escape_ascii().to_string())
}

fn problem(body: &[u8]) -> ReplyError {
    let mut problem = ReplyError::default();
    for field in body.split(|byte| *byte == 0) {
        let Some((kind, text)) = field.split_first() else { continue };
        let text = String::from_utf8_lossy(text).into_owned();
        match kind {
            b'V' => problem.severity = text,
            b'C' => problem.code = text,
            b'M' => problem.message = text,
            b'D' => problem.detail = text,
            _ => {}
        }
    }
    problem
}

/// Formats raw bytes, so that a wrong encoding shows as a difference.
fn row(body: &[u8]) -> String {
    let mut rest = body.get(2..).unwrap_or_default();
    let mut values = Vec::new();
    while let Some((length, after)) = rest.split_first_chunk() {
        let length = usize::try_from(i32::from_be_bytes(*length));
        let taken = length.unwrap_or(0).min(after.len());
        values.push(length.map_or_else(|_| "NULL".to_owned(), |_| after[..taken].escape_ascii().to_string()));
        rest = &after[taken..];
    }
    values.join(", ")
}

/// Names and types.
fn columns(body: &[u8]) -> String {
    let mut rest = body.get(2..).unwrap_or_default();
    let mut all = Vec::new();
    while let Some(end) = rest.iter().position(|byte| *byte == 0) {
        let (name, after) = (rest[..end].escape_ascii(), &rest[end + 1..]);
        // Table, column, type, length, modifier, format.
        let Some(of_type) = after.get(6..10) else { break };
        let of_type = of_type.iter().fold(0_u32, |number, byte| number << 8 | u32::from(*byte));
        all.push(format!("{name}:{of_type}"));
        rest = after.get(18..).unwrap_or_default();
    }
    all.join(", ")
}
