//! One direction of a relay. Bytes are written from the buffer that they were read into.

use super::buffer;
use quorate_pg_wire::Malformed;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Moves bytes from a source to a sink.
#[derive(Debug, Default)]
pub struct HalfDuplex {
    buffer: Option<Box<[u8]>>,
    /// `start..end` of the buffer was received and not yet sent; `start <= end`.
    start: usize,
    end: usize,
    /// What was received stays here until it is released.
    held: bool,
    /// The sink may still buffer written bytes.
    unflushed: bool,
    source_ended: bool,
    closed: bool,
}

#[derive(Debug)]
pub enum PumpError {
    Sink(io::Error),
    Malformed(Malformed),
}

/// What to do with bytes just received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForwardMode {
    Forward,
    /// Keep all buffered bytes until [`HalfDuplex::release`], and read on while there is space.
    Hold,
    /// Drop them: they are whole messages that the other side does not need.
    Discard,
}

/// What one step did.
#[derive(Clone, Copy, Debug, Default)]
pub struct PumpStep {
    pub read: usize,
    pub wrote: usize,
    /// Everything that was received has been handed to the sink, in this step.
    pub delivered: bool,
}

impl HalfDuplex {
    /// Starts with bytes that were already received.
    pub fn preloaded(bytes: &[u8]) -> HalfDuplex {
        let mut pump = HalfDuplex::default();
        pump.inject(bytes);
        pump
    }

    /// Whether all received bytes were written and flushed.
    pub fn is_idle(&self) -> bool {
        self.start == self.end && !self.unflushed
    }

    /// Queues bytes of the tunnel's own. Does nothing if other bytes are buffered.
    pub fn inject(&mut self, bytes: &[u8]) {
        if self.start == self.end && !self.source_ended {
            let buffer = self.buffer.get_or_insert_with(buffer::take);
            let length = bytes.len().min(buffer.len());
            buffer[..length].copy_from_slice(&bytes[..length]);
            (self.start, self.end) = (0, length);
        }
    }

    pub fn is_held(&self) -> bool {
        self.held
    }

    pub fn release(&mut self) {
        self.held = false;
    }

    pub fn source_ended(&self) -> bool {
        self.source_ended
    }

    /// Whether all the source's bytes and its EOF were delivered.
    pub fn closed(&self) -> bool {
        self.closed
    }

    /// Reads and writes without blocking. `scan` sees new bytes before they are written.
    pub fn step(
        &mut self,
        cx: &mut Context<'_>,
        source: &mut (impl AsyncRead + Unpin),
        sink: &mut (impl AsyncWrite + Unpin),
        scan: impl FnOnce(&[u8]) -> Result<ForwardMode, Malformed>,
    ) -> Result<PumpStep, PumpError> {
        let mut step = PumpStep { read: self.receive(cx, source, scan)?, ..PumpStep::default() };
        if let Some(bytes) = &self.buffer {
            while self.start < self.end && !self.held {
                match Pin::new(&mut *sink).poll_write(cx, &bytes[self.start..self.end]) {
                    Poll::Ready(Ok(0)) => return Err(PumpError::Sink(io::ErrorKind::WriteZero.into())),
                    Poll::Ready(Ok(n)) => {
                        self.start += n;
                        step.wrote += n;
                    }
                    Poll::Ready(Err(error)) => return Err(PumpError::Sink(error)),
                    Poll::Pending => break,
                }
            }
        }
        if step.wrote > 0 {
            self.unflushed = true;
            if self.start == self.end {
                (self.start, self.end) = (0, 0);
                step.delivered = true;
            }
        }
        if self.unflushed && self.start == self.end {
            match Pin::new(&mut *sink).poll_flush(cx) {
                Poll::Ready(Ok(())) => self.unflushed = false,
                Poll::Ready(Err(error)) => return Err(PumpError::Sink(error)),
                Poll::Pending => {}
            }
        }
        if self.source_ended
            && self.start == self.end
            && !self.unflushed
            && Pin::new(sink).poll_shutdown(cx).is_ready()
        {
            self.closed = true;
        }
        Ok(step)
    }

    /// Returns the buffer to the pool if it is empty.
    pub fn release_buffer(&mut self) {
        if self.start == self.end
            && let Some(buffer) = self.buffer.take()
        {
            buffer::give_back(buffer);
        }
    }

    fn receive(
        &mut self,
        cx: &mut Context<'_>,
        source: &mut (impl AsyncRead + Unpin),
        scan: impl FnOnce(&[u8]) -> Result<ForwardMode, Malformed>,
    ) -> Result<usize, PumpError> {
        if self.source_ended || self.end == buffer::BUFFER_BYTES {
            return Ok(0);
        }
        let buffer = self.buffer.get_or_insert_with(buffer::take);
        let mut free = ReadBuf::new(&mut buffer[self.end..]);
        match Pin::new(source).poll_read(cx, &mut free) {
            Poll::Pending => Ok(0),
            Poll::Ready(Ok(())) => {
                let read = free.filled().len();
                self.source_ended = read == 0;
                let pass = scan(free.filled()).map_err(PumpError::Malformed)?;
                if pass != ForwardMode::Discard {
                    self.end += read;
                }
                self.held |= pass == ForwardMode::Hold;
                Ok(read)
            }
            // A read error counts as EOF, so buffered bytes are still delivered.
            Poll::Ready(Err(_)) => {
                self.source_ended = true;
                Ok(0)
            }
        }
    }
}
