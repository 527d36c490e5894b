//! A relay sleeps when nothing can move, yields while something does, and notices a client that it does not read.
#![allow(clippy::unwrap_used)]

use super::tests::{QUERY, relay};
use super::*;
use crate::pipe::buffer::BUFFER_BYTES;
use crate::pipe::simulated::MemoryStream;
use quorate_model::SqlError;
use std::io;
use std::pin::{Pin, pin};
use std::sync::mpsc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::task::yield_now;

/// Runs the test on a thread of its own, so that a poll that never returns fails it.
fn watched(test: impl Future<Output = ()> + Send + 'static) {
    let (done, result) = mpsc::channel();
    std::thread::spawn(move || {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test);
        done.send(()).unwrap();
    });
    result.recv_timeout(Duration::from_secs(25)).expect("the test ends");
}

/// Relays until the relay was not woken for 50 ms.
async fn until_asleep(relay: &mut Relay) {
    loop {
        // The relay is polled once now, and returns at its next wake-up.
        let mut is_first = true;
        let woken = poll_fn(|cx| {
            if !std::mem::take(&mut is_first) {
                return Poll::Ready(());
            }
            let polled = relay.poll_event(cx);
            assert!(polled.is_pending(), "{polled:?}");
            Poll::Pending
        });
        tokio::select! {
            biased;
            () = tokio::time::sleep(Duration::from_millis(50)) => return,
            () = woken => {}
        }
    }
}

/// A peer that sends the same message for ever. Unless it is deaf, it takes all that is written.
struct Flood {
    message: &'static [u8],
    is_deaf: bool,
}

impl Flood {
    fn stream(self) -> Stream {
        Stream::from(Box::new(self) as Box<dyn MemoryStream>)
    }
}

impl AsyncRead for Flood {
    fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        buf.put_slice(self.message);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Flood {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        if self.is_deaf { Poll::Pending } else { Poll::Ready(Ok(buf.len())) }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl MemoryStream for Flood {
    fn is_silent(&self) -> bool {
        false
    }

    fn is_reset(&self) -> bool {
        false
    }

    fn is_remote(&self) -> bool {
        false
    }
}

#[test]
fn a_relay_sleeps_with_an_unread_reply_and_a_partial_message() {
    for has_server in [true, false] {
        watched(async move {
            let (mut relay, mut client, mut server) = relay().await;
            if !has_server {
                relay.detach();
            }
            while !relay.down.has_unsent() {
                relay.down.insert(&vec![0; 1 << 20]);
                until_asleep(&mut relay).await;
            }
            client.write_all(&QUERY[..3]).await.unwrap();
            until_asleep(&mut relay).await;
            if has_server {
                // The rest is forwarded although the client still does not read.
                client.write_all(&QUERY[3..]).await.unwrap();
                let mut got = [0; QUERY.len()];
                tokio::select! {
                    event = relay.event() => panic!("{event:?}"),
                    read = server.read_exact(&mut got) => assert_eq!(&got[..read.unwrap()], QUERY),
                }
            }
            drop(client);
            assert!(matches!(relay.event().await, RelayEvent::ClientClosed));
        });
    }
}

#[test]
fn a_relay_yields_between_peers_that_are_always_ready() {
    const COPY_DATA: &[u8] = b"d\0\0\0\x05x";
    watched(async {
        let flood = || Flood { message: COPY_DATA, is_deaf: false }.stream();
        let mut relay = Relay::new(RelaySide::Entry, flood(), Arc::default());
        relay.attach(BackendConnection::remote(flood()));
        for _ in 0..3 {
            let before = relay.down.processed();
            assert!(futures::poll!(pin!(relay.event())).is_pending());
            assert!(relay.down.processed() > before);
            yield_now().await;
        }
    });
}

#[test]
fn the_relays_own_replies_do_not_pile_up() {
    const SYNC: &[u8] = b"S\0\0\0\x04";
    watched(async {
        let client = Flood { message: SYNC, is_deaf: true }.stream();
        let mut relay = Relay::new(RelaySide::Entry, client, Arc::default());
        // In a lost block, the relay answers every Sync itself.
        relay.tracker.set_status(b'T');
        relay.abort_with(SqlError::retry("lost").bytes());
        until_asleep(&mut relay).await;
        assert!((BUFFER_BYTES..2 * BUFFER_BYTES).contains(&relay.down.unsent().len()));
    });
}

#[test]
fn a_reset_behind_a_full_buffer_is_noticed() {
    for has_server in [true, false] {
        watched(async move {
            let (mut relay, mut client, _server) = relay().await;
            relay.params.current.set(b"TimeZone", b"UTC");
            relay.paused = true;
            client.write_all(&QUERY.repeat(BUFFER_BYTES / QUERY.len() + 10)).await.unwrap();
            while relay.client_state.next_probe.is_none() {
                until_asleep(&mut relay).await;
            }
            let staying = tokio::time::timeout(Duration::from_millis(200), async {
                tokio::select! {
                    event = relay.event() => panic!("{event:?}"),
                    read = client.read_u8() => read,
                }
            });
            assert!(staying.await.is_err(), "a client whose input is unread is not probed");
            socket2::SockRef::from(&client).set_linger(Some(Duration::ZERO)).unwrap();
            drop(client);
            if has_server {
                assert!(matches!(relay.event().await, RelayEvent::ClientClosed));
            } else {
                relay.detach();
                relay.client_gone().await;
            }
        });
    }
}
