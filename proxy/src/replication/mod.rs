//! Relays a logical replication connection. It ends with its backend or its primary's term, and the consumer connects again.
//!
//! Next to PostgreSQL, output leaves once the WAL as of its arrival is on the quorum (safety:streams-on-quorum). A
//! message's own position would not do, since rows precede their commit. So no plugin's format is parsed.

mod commands;
mod output;

use crate::backend::BackendConnection;
use crate::codec::header::{HEADER_BYTES, peek};
use crate::config::{FINAL_WRITE_DEADLINE, LINGER};
use crate::gate::{Gate, GateView, SessionPermit};
use crate::pipe::stream::Stream;
use crate::session_handle::{Activity, BackendId, SessionHandle};
use bytes::{Buf, BytesMut};
use commands::CommandState;
use output::ClientOutput;
use quorate_clock::boot_now;
use quorate_model::{NodeId, SqlError};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Of a consumer's message, and of what waits to be sent to PostgreSQL.
const MAX_REQUEST_BYTES: usize = 1 << 20;
/// Output that waits for the quorum or for the consumer. It bounds the throughput to this much in one round of checks.
const MAX_OUTPUT_BYTES: usize = 4 << 20;
const READ_BYTES: usize = 64 << 10;

/// Replaces the text of a statement about a publication.
pub type PublicationRewrite = Box<dyn Fn(&[u8]) -> Option<Vec<u8>> + Send + Sync>;

pub struct ConsumerRelay {
    client: Stream,
    server: BackendConnection,
    exchange: Exchange,
}

/// The messages between the two.
struct Exchange {
    node: NodeId,
    handle: Arc<SessionHandle>,
    /// `None` if the backend is behind another node's gate.
    gate: Option<Arc<Gate>>,
    rewrite: Option<PublicationRewrite>,
    application: String,
    state: CommandState,
    from_client: BytesMut,
    to_server: BytesMut,
    from_server: BytesMut,
    output: ClientOutput,
    /// The backend's last message was an error, so its end needs none.
    has_told_error: bool,
}

/// What has happened on a connection before its relay begins.
pub struct ReplicationStart<'a> {
    pub node: NodeId,
    pub handle: Arc<SessionHandle>,
    pub parameters: &'a [(String, String)],
    pub rewrite: Option<PublicationRewrite>,
    /// Whether the backend's greeting has been read.
    pub is_ready: bool,
    pub for_client: &'a [u8],
    pub from_client: &'a [u8],
}

pub fn primary_changed() -> SqlError {
    SqlError::shutdown("terminating replication connection because the database's primary is changing")
        .hint("Connect again. Slots are kept, and the last changes may be sent a second time.")
}

/// Flushes if there is nothing to write.
async fn send(to: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> std::io::Result<usize> {
    if bytes.is_empty() { to.flush().await.map(|()| 0) } else { to.write(bytes).await }
}

impl ConsumerRelay {
    pub fn new(client: Stream, server: BackendConnection, start: ReplicationStart<'_>) -> ConsumerRelay {
        let application = start.parameters.iter().rfind(|(name, _)| name == "application_name");
        start.handle.set_needs_backend(true);
        let exchange = Exchange {
            node: start.node,
            handle: start.handle,
            gate: server.permit.as_ref().map(|permit| Arc::clone(permit.gate())),
            rewrite: start.rewrite,
            application: application.map(|(_, name)| name.clone()).unwrap_or_default(),
            state: if start.is_ready { CommandState::Idle(b'I') } else { CommandState::Running },
            from_client: start.from_client.into(),
            to_server: BytesMut::new(),
            from_server: BytesMut::new(),
            output: ClientOutput::beginning_with(start.for_client),
            has_told_error: false,
        };
        ConsumerRelay { client, server, exchange }
    }

    /// Runs until either side ends, or `interrupted` has an error for the consumer.
    pub async fn run(mut self, interrupted: impl Future<Output = SqlError>) {
        let (handle, gate) = (Arc::clone(&self.exchange.handle), self.exchange.gate.clone());
        let generation = self.server.permit.as_ref().map_or(0, SessionPermit::generation);
        let mut seen = None;
        // A stop of PostgreSQL would wait for a consumer that is silent, so a gate that is held ends the stream too.
        let ended_here = poll_fn(|cx| {
            handle.register(cx.waker());
            match () {
                () if seen.replace(handle.signals()) == seen => Poll::Pending,
                () if gate.as_ref().is_some_and(|gate| gate.view(generation) != GateView::Open) => {
                    Poll::Ready(primary_changed())
                }
                () => Poll::Pending,
            }
        });
        let error = tokio::select! {
            biased;
            error = ended_here => Some(error),
            error = interrupted => Some(error),
            ended = self.pump() => ended.err(),
        };
        let ConsumerRelay { mut client, mut server, exchange } = self;
        // A consumer's last confirmation may still be here.
        let last = async {
            server.stream.write_all(&exchange.to_server).await?;
            server.stream.flush().await
        };
        if error.is_none() {
            let _ = tokio::time::timeout(LINGER, last).await;
        }
        server.permit.into_iter().for_each(SessionPermit::release);
        drop(server.stream);
        let error = error.filter(|_| exchange.output.ends_at_boundary()).map(|error| error.fatal().bytes());
        if let Ok(Ok(())) =
            tokio::time::timeout(FINAL_WRITE_DEADLINE, client.write_all(exchange.output.released())).await
        {
            crate::door::end(client, &error.unwrap_or_default()).await;
        }
    }

    async fn pump(&mut self) -> Result<(), SqlError> {
        let ConsumerRelay { client, server, exchange } = self;
        let BackendConnection { stream, permit, postmaster, .. } = server;
        let ((mut client_in, mut client_out), (mut server_in, mut server_out)) =
            (tokio::io::split(client), tokio::io::split(stream));
        let (mut is_client_flushed, mut is_server_flushed, mut has_server_ended) = (true, true, false);
        loop {
            if !exchange.take_requests().await? {
                return Ok(());
            }
            if exchange.take_replies().await? {
                continue;
            }
            if has_server_ended && exchange.output.is_empty() {
                return if exchange.has_told_error { Ok(()) } else { Err(primary_changed()) };
            }
            let Exchange { handle, gate, from_client, to_server, from_server, output, .. } = exchange;
            let (known, end) = output.waiting();
            let cleared = poll_fn(|cx| {
                handle.register(cx.waker());
                let Some(permit) = permit else { return Poll::Ready(end) };
                let until = permit.on_quorum_until(end).min(permit.releasable_until(end));
                let is_cleared =
                    until > known && postmaster.as_ref().is_none_or(|postmaster| postmaster.is_alive());
                if is_cleared { Poll::Ready(until) } else { Poll::Pending }
            });
            let budget =
                gate.as_ref().map(|gate| &gate.allowance.output).filter(|budget| budget.rate().is_some());
            let debt = budget.and_then(|budget| budget.debt(boot_now())).map(Duration::from_nanos);
            let read_server = async {
                if let Some(debt) = debt {
                    tokio::time::sleep(debt).await;
                }
                from_server.reserve(READ_BYTES);
                server_in.read_buf(from_server).await
            };
            let (has_requests, has_output) = (!to_server.is_empty(), !output.released().is_empty());
            tokio::select! {
                until = cleared, if known < end => output.release(until),
                read = read_server, if !has_server_ended && output.len() < MAX_OUTPUT_BYTES => match read {
                    Ok(bytes @ 1..) => budget.into_iter().for_each(|budget| budget.charge(bytes as u64, boot_now())),
                    _ => has_server_ended = true,
                },
                sent = send(&mut client_out, output.released()), if has_output || !is_client_flushed => {
                    let Ok(bytes) = sent else { return Ok(()) };
                    output.sent(bytes);
                    is_client_flushed = !has_output;
                }
                read = client_in.read_buf(from_client), if from_client.len() + to_server.len() <= MAX_REQUEST_BYTES => {
                    if !matches!(read, Ok(1..)) {
                        return Ok(());
                    }
                }
                sent = send(&mut server_out, to_server), if has_requests || !is_server_flushed => {
                    // The backend's last words are still read.
                    to_server.advance(sent.unwrap_or(to_server.len()));
                    is_server_flushed = !has_requests;
                }
            }
        }
    }
}

impl Exchange {
    /// False when the consumer has left.
    async fn take_requests(&mut self) -> Result<bool, SqlError> {
        let malformed =
            |why: &str| SqlError::protocol_violation(format!("{why} on a replication connection"));
        while let Some(header) = peek(&self.from_client).map_err(|_| malformed("invalid message length"))? {
            match header.tag {
                _ if header.total > MAX_REQUEST_BYTES => {
                    return Err(SqlError::too_large("a message on a replication connection may have 1 MB"));
                }
                _ if header.total > self.from_client.len() => break,
                b'Q' if !self.state.is_idle() || self.output.len() >= MAX_OUTPUT_BYTES => break,
                b'Q' => {
                    let message = self.from_client.split_to(header.total);
                    let text = message[HEADER_BYTES..].strip_suffix(b"\0").filter(|text| !text.contains(&0));
                    self.begin_command(text.ok_or_else(|| malformed("invalid query message"))?).await;
                }
                b'X' => return Ok(false),
                b'd' | b'c' | b'f' | b'H' => {
                    self.to_server.extend_from_slice(&self.from_client.split_to(header.total))
                }
                _ => {
                    return Err(malformed("only the simple query protocol is available")
                        .hint("With JDBC, set preferQueryMode=simple."));
                }
            }
        }
        Ok(true)
    }

    /// Whether a command has ended, so that the next one may begin.
    async fn take_replies(&mut self) -> Result<bool, SqlError> {
        loop {
            self.output.continue_large(&mut self.from_server);
            let header = peek(&self.from_server).map_err(|_| primary_changed())?;
            let Some(header) = header else { return Ok(false) };
            if header.total > self.from_server.len() {
                if header.total <= READ_BYTES {
                    return Ok(false);
                }
                self.output.begin_large(header.total);
                continue;
            }
            let message = self.from_server.split_to(header.total);
            self.has_told_error = header.tag == b'E';
            match (header.tag, &message[HEADER_BYTES..], &self.gate) {
                (b'Z', [status], _) => return self.end_command(*status).await.map(|()| true),
                (b'K', [a, b, c, d, e, f, g, h], Some(gate)) => {
                    let (pid, secret) =
                        (i32::from_be_bytes([*a, *b, *c, *d]), u32::from_be_bytes([*e, *f, *g, *h]));
                    self.handle.set_backend(Some(BackendId {
                        node: self.node,
                        database: gate.database(),
                        pid,
                        secret,
                    }));
                    gate.limit_backend(pid);
                }
                _ => {}
            }
            if self.state.passes(header.tag) {
                self.output.push(&message);
            }
        }
    }

    fn set_busy(&self, is_busy: bool) {
        self.handle
            .set_activity(Activity::new(self.handle.activity().requests() + u64::from(is_busy), is_busy));
    }
}
