//! A multiplexed connection and its streams' state, under one lock that is never held across an await.

mod stream;

pub(crate) use stream::MuxStream;

use super::frame::{self, Frame, MAX_DATA_BYTES, malformed};
use super::send_queue::SendQueue;
use crate::local::is_silent;
use crate::message::MAX_PREFACE_BYTES;
use crate::read_ahead::ReadAhead;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use tokio::io::{AsyncRead, ReadBuf};
use tokio_rustls::TlsStream;

/// Bytes per stream and direction that may be in flight or unread.
pub(super) const WINDOW_BYTES: usize = 128 * 1024;
/// The window of a stream whose writer has asked for more with an empty update, which release 0.8 ignores. It carries
/// 500 MB/s at a round trip of 2 ms.
pub(super) const WIDE_WINDOW_BYTES: usize = 1024 * 1024;
/// The receiver sends a window update after consuming this much.
const GRANT_BYTES: usize = WINDOW_BYTES / 2;
const IN_BYTES: usize = 128 * 1024;
/// Concurrent streams per connection.
pub(crate) const MAX_STREAMS: usize = 65_536;
/// Reads before the driver yields.
const READS_PER_POLL: u32 = 8;

pub(crate) struct Connection {
    inner: Mutex<Inner>,
}

struct Inner {
    tls: TlsStream<ReadAhead>,
    received: Box<[u8]>,
    /// `received[start..end]` is not parsed yet.
    start: usize,
    end: usize,
    out: SendQueue,
    streams: HashMap<u32, StreamState>,
    last: u32,
    broken: Option<(io::ErrorKind, String)>,
    /// The connection accepts no new streams and closes after its last one.
    retired: bool,
    driver: Option<Waker>,
    /// The driver has been woken to send.
    send_requested: bool,
    /// Writers that wait for room in `out`, by stream.
    blocked_writers: HashMap<u32, Waker>,
}

/// The local state of a stream.
struct StreamState {
    input: Vec<u8>,
    /// Bytes of `input` already read.
    taken: usize,
    /// Bytes read since the last window update.
    ungranted: usize,
    /// Bytes that the peer will still accept.
    credit: usize,
    /// The window for what the peer sends.
    window: usize,
    /// The writer has asked for a wide window since it last had credit.
    has_asked: bool,
    /// The reader has taken enough for a window update.
    has_read: bool,
    their_end: Option<End>,
    our_end: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

enum End {
    Eof,
    Reset(String),
}

/// A stream that the peer has opened.
pub(crate) struct Opened {
    pub(crate) kind: u8,
    pub(crate) hello: Bytes,
    pub(crate) stream: MuxStream,
}

impl StreamState {
    fn new() -> StreamState {
        StreamState {
            input: Vec::new(),
            taken: 0,
            ungranted: 0,
            credit: WINDOW_BYTES,
            window: WINDOW_BYTES,
            has_asked: false,
            has_read: false,
            their_end: None,
            our_end: false,
            reader: None,
            writer: None,
        }
    }

    fn is_reset(&self) -> bool {
        matches!(self.their_end, Some(End::Reset(_)))
    }
}

impl Connection {
    pub(crate) fn new(tls: TlsStream<ReadAhead>) -> Arc<Connection> {
        Arc::new(Connection {
            inner: Mutex::new(Inner {
                tls,
                received: vec![0; IN_BYTES].into_boxed_slice(),
                start: 0,
                end: 0,
                out: SendQueue::default(),
                streams: HashMap::new(),
                last: 0,
                broken: None,
                retired: false,
                driver: None,
                send_requested: false,
                blocked_writers: HashMap::new(),
            }),
        })
    }

    /// Opens a stream, unless the connection is retired, broken or full.
    pub(crate) fn open(self: &Arc<Self>, kind: u8, hello: &[u8]) -> Option<MuxStream> {
        let mut inner = self.inner.lock();
        let id = inner.last.checked_add(1)?;
        if inner.retired || inner.broken.is_some() || inner.streams.len() >= MAX_STREAMS {
            return None;
        }
        inner.last = id;
        inner.streams.insert(id, StreamState::new());
        inner.out.push(id, Frame::Open { kind, hello });
        inner.request_send();
        Some(MuxStream { connection: Arc::clone(self), id })
    }

    pub(crate) fn takes_streams(&self) -> bool {
        let inner = self.inner.lock();
        !inner.retired && inner.broken.is_none() && inner.last < u32::MAX && inner.streams.len() < MAX_STREAMS
    }

    /// Refuses new streams and closes the connection after its last one.
    pub(crate) fn retire(&self) {
        let mut inner = self.inner.lock();
        inner.retired = true;
        inner.wake_driver();
    }

    fn poll_read(&self, id: u32, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.inner.lock();
        let Inner { streams, out, broken, .. } = &mut *inner;
        let Some(half) = streams.get_mut(&id) else { return Poll::Ready(Err(gone())) };
        let bytes = buf.remaining().min(half.input.len() - half.taken);
        if bytes > 0 {
            buf.put_slice(&half.input[half.taken..half.taken + bytes]);
            half.taken += bytes;
            half.ungranted += bytes;
            if half.taken == half.input.len() {
                // An idle stream holds no buffer.
                (half.input, half.taken) = (Vec::new(), 0);
            } else if half.taken >= half.window / 2 {
                half.input.drain(..half.taken);
                half.taken = 0;
            }
            if half.ungranted >= GRANT_BYTES && half.their_end.is_none() && broken.is_none() {
                out.push(id, Frame::Window(half.ungranted as u32));
                (half.ungranted, half.has_read) = (0, true);
                inner.request_send();
            }
            return Poll::Ready(Ok(()));
        }
        if buf.remaining() == 0 {
            return Poll::Ready(Ok(()));
        }
        match (&half.their_end, broken) {
            (Some(End::Eof), _) => Poll::Ready(Ok(())),
            (Some(End::Reset(why)), _) => {
                Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionReset, why.clone())))
            }
            (None, Some((kind, why))) => Poll::Ready(Err(io::Error::new(*kind, why.clone()))),
            (None, None) => {
                register(&mut half.reader, cx);
                Poll::Pending
            }
        }
    }

    fn poll_write(&self, id: u32, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let mut inner = self.inner.lock();
        let Inner { streams, out, broken, blocked_writers, .. } = &mut *inner;
        let Some(half) = streams.get_mut(&id) else { return Poll::Ready(Err(gone())) };
        if broken.is_some() || half.our_end || half.is_reset() {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if out.is_full() {
            blocked_writers.insert(id, cx.waker().clone());
            return Poll::Pending;
        }
        let bytes = buf.len().min(half.credit).min(MAX_DATA_BYTES);
        if bytes == 0 && !buf.is_empty() {
            register(&mut half.writer, cx);
            if !std::mem::replace(&mut half.has_asked, true) {
                out.push(id, Frame::Window(0));
                inner.request_send();
            }
            return Poll::Pending;
        }
        half.has_asked = false;
        half.credit -= bytes;
        out.push(id, Frame::Data(&buf[..bytes]));
        inner.request_send();
        Poll::Ready(Ok(bytes))
    }

    /// Sends at once if there is only one stream. Otherwise the driver batches the writes.
    fn flush(&self) {
        let mut inner = self.inner.lock();
        if inner.streams.len() == 1 && inner.out.has_to_send() {
            let sent = inner.poll_send(&mut Context::from_waker(Waker::noop()));
            if !matches!(sent, Poll::Ready(Ok(()))) {
                // The driver waits for the socket with its own waker, or reports the error.
                inner.wake_driver();
            }
        }
    }

    fn end(&self, id: u32) {
        let mut inner = self.inner.lock();
        let Inner { streams, out, broken, .. } = &mut *inner;
        if let Some(half) = streams.get_mut(&id)
            && !half.our_end
        {
            half.our_end = true;
            if broken.is_none() && !half.is_reset() {
                out.push(id, Frame::End);
                inner.request_send();
            }
        }
    }

    /// Removes a dropped stream.
    fn forget(&self, id: u32) {
        let mut inner = self.inner.lock();
        let Some(half) = inner.streams.remove(&id) else { return };
        inner.blocked_writers.remove(&id);
        let over = half.is_reset() || (half.our_end && matches!(half.their_end, Some(End::Eof)));
        if inner.broken.is_none() && !over {
            inner.out.push(id, Frame::Reset(b""));
            inner.request_send();
        }
        if inner.retired {
            inner.wake_driver();
        }
    }

    /// Whether nothing has arrived for the stream, even in the kernel.
    fn is_silent(&self, id: u32) -> bool {
        let inner = self.inner.lock();
        let nothing = |half: &StreamState| half.input.is_empty() && half.their_end.is_none();
        inner.broken.is_none()
            && inner.streams.get(&id).is_some_and(nothing)
            && is_silent(inner.tls.get_ref().0.tcp())
    }

    /// Whether the peer has stopped accepting data.
    fn is_reset(&self, id: u32) -> bool {
        let inner = self.inner.lock();
        inner.broken.is_some() || inner.streams.get(&id).is_none_or(|half| half.our_end || half.is_reset())
    }

    pub(super) fn break_with(&self, error: &io::Error) {
        let mut inner = self.inner.lock();
        if inner.broken.is_some() {
            return;
        }
        inner.broken = Some((error.kind(), error.to_string()));
        let wake: Vec<Waker> = inner
            .streams
            .values_mut()
            .flat_map(|half| [half.reader.take(), half.writer.take()])
            .flatten()
            .collect();
        let blocked_writers = std::mem::take(&mut inner.blocked_writers);
        drop(inner);
        wake.into_iter().chain(blocked_writers.into_values()).for_each(Waker::wake);
    }
}

impl Inner {
    fn request_send(&mut self) {
        if !std::mem::replace(&mut self.send_requested, true) {
            self.wake_driver();
        }
    }

    fn wake_driver(&self) {
        if let Some(driver) = &self.driver {
            driver.wake_by_ref();
        }
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.out.poll_send(Pin::new(&mut self.tls), cx)
    }

    /// Reads available frames and dispatches them to their streams. An error ends the connection.
    fn poll_receive(
        &mut self,
        connection: &Arc<Connection>,
        accepts: bool,
        cx: &mut Context<'_>,
        wake: &mut Vec<Waker>,
        opened: &mut Vec<Opened>,
    ) -> io::Result<()> {
        for _ in 0..READS_PER_POLL {
            if self.start > 0 {
                self.received.copy_within(self.start..self.end, 0);
                (self.start, self.end) = (0, self.end - self.start);
            }
            let mut free = ReadBuf::new(&mut self.received[self.end..]);
            match Pin::new(&mut self.tls).poll_read(cx, &mut free) {
                Poll::Pending => return Ok(()),
                Poll::Ready(Err(error)) => return Err(error),
                Poll::Ready(Ok(())) if free.filled().is_empty() => {
                    return Err(io::Error::new(
                        io::ErrorKind::UnexpectedEof,
                        "the other node closed the connection",
                    ));
                }
                Poll::Ready(Ok(())) => self.end += free.filled().len(),
            }
            self.dispatch_frames(connection, accepts, wake, opened)?;
        }
        cx.waker().wake_by_ref();
        Ok(())
    }

    fn dispatch_frames(
        &mut self,
        connection: &Arc<Connection>,
        accepts: bool,
        wake: &mut Vec<Waker>,
        opened: &mut Vec<Opened>,
    ) -> io::Result<()> {
        let Inner { received, start, end, streams, last, out, .. } = self;
        while let Some((id, frame, length)) = frame::front(&received[*start..*end])? {
            *start += length;
            if let Frame::Open { kind, hello } = frame {
                if !accepts || id <= *last || hello.len() > MAX_PREFACE_BYTES {
                    return Err(malformed("a stream that may not be opened"));
                }
                *last = id;
                if streams.len() >= MAX_STREAMS {
                    out.push(id, Frame::Reset(b"too many streams"));
                    continue;
                }
                streams.insert(id, StreamState::new());
                let stream = MuxStream { connection: Arc::clone(connection), id };
                opened.push(Opened { kind, hello: Bytes::copy_from_slice(hello), stream });
                continue;
            }
            // The peer may have sent this before it learnt that the stream was closed.
            let Some(half) = streams.get_mut(&id) else { continue };
            match frame {
                Frame::Open { .. } => {}
                Frame::Data(bytes) => {
                    let waiting = half.input.len() - half.taken;
                    if half.their_end.is_some() || waiting + half.ungranted + bytes.len() > half.window {
                        return Err(malformed("more data than was granted"));
                    }
                    half.input.extend_from_slice(bytes);
                    wake.extend(half.reader.take());
                }
                // A reader that has taken nothing yet would only buffer more.
                Frame::Window(0) if half.has_read => {
                    let more = WIDE_WINDOW_BYTES - std::mem::replace(&mut half.window, WIDE_WINDOW_BYTES);
                    if more > 0 {
                        out.push(id, Frame::Window(more as u32));
                    }
                }
                Frame::Window(grant) => {
                    half.credit = half.credit.saturating_add(grant as usize);
                    if half.credit > WIDE_WINDOW_BYTES {
                        return Err(malformed("a larger window than there is"));
                    }
                    wake.extend(half.writer.take());
                }
                Frame::End => {
                    half.their_end.get_or_insert(End::Eof);
                    wake.extend(half.reader.take());
                }
                Frame::Reset(why) => {
                    // After EOF, a reset only means that the peer has stopped reading.
                    let after_eof = matches!(half.their_end, Some(End::Eof));
                    if after_eof {
                        half.our_end = true;
                    } else {
                        half.their_end = Some(End::Reset(reason(why)));
                    }
                    wake.extend(half.reader.take());
                    wake.extend(half.writer.take());
                }
            }
        }
        Ok(())
    }
}

fn reason(why: &[u8]) -> String {
    match String::from_utf8_lossy(why) {
        why if why.is_empty() => "the other node dropped the stream".to_owned(),
        why => why.into_owned(),
    }
}

fn gone() -> io::Error {
    io::ErrorKind::NotConnected.into()
}

fn register(place: &mut Option<Waker>, cx: &Context<'_>) {
    match place {
        Some(waker) => waker.clone_from(cx.waker()),
        None => *place = Some(cx.waker().clone()),
    }
}

/// Does the connection's I/O until it ends. `accept` receives the streams that the peer opens; without it,
/// opening one is a protocol error.
pub(crate) async fn drive(
    connection: &Arc<Connection>,
    mut accept: Option<&mut (dyn FnMut(Opened) + Send)>,
) -> io::Error {
    // Fails the streams even if this task is dropped with its runtime.
    let _broken = Broken(connection);
    let mut wake = Vec::new();
    let mut opened = Vec::new();
    let mut gathered = false;
    let error = poll_fn(|cx| {
        let polled = poll_drive(connection, accept.is_some(), cx, &mut wake, &mut opened, &mut gathered);
        wake.drain(..).for_each(Waker::wake);
        if let Some(accept) = &mut accept {
            opened.drain(..).for_each(&mut **accept);
        }
        polled
    })
    .await;
    connection.break_with(&error);
    error
}

fn poll_drive(
    connection: &Arc<Connection>,
    accepts: bool,
    cx: &mut Context<'_>,
    wake: &mut Vec<Waker>,
    opened: &mut Vec<Opened>,
    gathered: &mut bool,
) -> Poll<io::Error> {
    let mut inner = connection.inner.lock();
    register(&mut inner.driver, cx);
    if let Err(error) = inner.poll_receive(connection, accepts, cx, wake, opened) {
        return Poll::Ready(error);
    }
    if inner.out.has_to_send() {
        if inner.streams.len() > 1 && !*gathered {
            // Yields once, so that other ready tasks add their writes to the batch.
            *gathered = true;
            let _ = pin!(tokio::task::yield_now()).poll(cx);
            return Poll::Pending;
        }
        match inner.poll_send(cx) {
            Poll::Ready(Ok(())) => (inner.send_requested, *gathered) = (false, false),
            Poll::Ready(Err(error)) => return Poll::Ready(error),
            // The socket wakes this task.
            Poll::Pending => {}
        }
    } else {
        (inner.send_requested, *gathered) = (false, false);
    }
    if !inner.blocked_writers.is_empty() && !inner.out.is_full() {
        wake.extend(inner.blocked_writers.drain().map(|(_, writer)| writer));
    }
    if inner.retired && inner.streams.is_empty() && !inner.out.has_to_send() {
        return Poll::Ready(io::Error::new(io::ErrorKind::ConnectionAborted, "it was given up"));
    }
    Poll::Pending
}

struct Broken<'a>(&'a Connection);

impl Drop for Broken<'_> {
    fn drop(&mut self) {
        self.0.break_with(&io::Error::new(io::ErrorKind::ConnectionAborted, "this node is shutting down"));
    }
}
