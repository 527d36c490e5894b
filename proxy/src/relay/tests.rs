#![allow(clippy::unwrap_used)]

use super::sockets::try_read;
use super::*;
use crate::codec::gate_message::{GateMessage, StreamEnd};
use crate::protocol::begin;
use crate::protocol::requests::LossEffect;
use crate::protocol::restore::prelude;
use quorate_model::SqlError;
use quorate_transport::LocalStream;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::time::timeout;

/// A relay with its client's and its server's other ends.
pub(super) async fn relay() -> (Relay, TcpStream, UnixStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (inner, _) = listener.accept().await.unwrap();
    let (near, server) = UnixStream::pair().unwrap();
    let mut relay = Relay::new(RelaySide::Entry, inner.into(), Arc::default());
    relay.attach(BackendConnection::remote(LocalStream::try_from(near).unwrap().into()));
    (relay, client, server)
}

pub(super) const QUERY: &[u8] = b"Q\0\0\0\x0dselect 1\0";

#[tokio::test]
async fn nothing_begins_while_a_cancel_is_on_its_way() {
    let (mut relay, mut client, mut server) = relay().await;
    let slot = Arc::clone(&relay.handle);
    let running = tokio::spawn(async move { relay.event().await });
    let mut got = [0; QUERY.len()];
    client.write_all(QUERY).await.unwrap();
    server.read_exact(&mut got).await.unwrap();
    let asked_for = slot.activity();
    assert!(asked_for.is_busy());
    let cancelling = slot.cancelling();
    // The request ends by itself, and the client has the next one ready.
    server.write_all(b"Z\0\0\0\x05I").await.unwrap();
    client.write_all(QUERY).await.unwrap();
    assert!(timeout(Duration::from_millis(200), server.read_exact(&mut got)).await.is_err());
    assert!(slot.activity() != asked_for, "whoever cancels can see that it has ended");
    drop(cancelling);
    server.read_exact(&mut got).await.unwrap();
    assert_eq!(got, QUERY);
    running.abort();
}

#[tokio::test]
async fn an_interrupted_busy_poll_loses_no_input() {
    let (mut relay, mut client, _server) = relay().await;
    client.write_all(QUERY).await.unwrap();
    while relay.client.is_silent() {
        tokio::task::yield_now().await;
    }
    assert_eq!(try_read(&relay.client, &mut relay.up, || true), PollResult::Ready);
    assert!(!relay.up.has_unprocessed());
    assert_eq!(try_read(&relay.client, &mut relay.up, || false), PollResult::Read);
    assert_eq!(relay.up.unprocessed(), QUERY);
    assert_eq!(try_read(&relay.client, &mut relay.up, || false), PollResult::Nothing);
    assert_eq!(relay.up.unprocessed(), QUERY);
}

const BEGIN: &[u8] = b"Q\0\0\0\x0abegin\0";
const OPENED: &[u8] = b"C\0\0\0\x0aBEGIN\0Z\0\0\0\x05T";
const ROW: &[u8] = b"C\0\0\0\x0dSELECT 1\0Z\0\0\0\x05T";

async fn gets(stream: &mut (impl AsyncReadExt + Unpin), expected: &[u8]) {
    let mut got = vec![0; expected.len()];
    timeout(Duration::from_secs(10), stream.read_exact(&mut got)).await.unwrap().unwrap();
    assert_eq!(String::from_utf8_lossy(&got), String::from_utf8_lossy(expected));
}

async fn gets_nothing(stream: &mut (impl AsyncReadExt + Unpin)) {
    let got = timeout(Duration::from_millis(100), stream.read_u8()).await;
    assert!(got.is_err(), "it got {got:?}");
}

#[tokio::test]
async fn a_block_is_opened_in_front_of_its_first_statement() {
    let (mut relay, mut client, mut server) = relay().await;
    relay.begin.opens_alone = false;
    let running = tokio::spawn(async move { relay.event().await });
    for _ in 0..2 {
        client.write_all(BEGIN).await.unwrap();
        gets(&mut client, OPENED).await;
        client.write_all(QUERY).await.unwrap();
        gets(&mut server, &[&begin::AHEAD[..], QUERY].concat()).await;
        server
            .write_all(&[b"1\0\0\0\x042\0\0\0\x04C\0\0\0\x0aBEGIN\x003\0\0\0\x04", ROW].concat())
            .await
            .unwrap();
        gets(&mut client, ROW).await;
        // A second BEGIN is forwarded, so that PostgreSQL can warn.
        client.write_all(BEGIN).await.unwrap();
        gets(&mut server, BEGIN).await;
        server.write_all(b"Z\0\0\0\x05I").await.unwrap();
        gets(&mut client, b"Z\0\0\0\x05I").await;
    }
    // A pipelined BEGIN is forwarded unchanged.
    client.write_all(&[BEGIN, QUERY].concat()).await.unwrap();
    gets(&mut server, &[BEGIN, QUERY].concat()).await;
    running.abort();
}

#[tokio::test]
async fn a_block_that_is_opened_alone_is_waited_for() {
    let (mut relay, mut client, mut server) = relay().await;
    let running = tokio::spawn(async move { relay.event().await });
    client.write_all(BEGIN).await.unwrap();
    gets(&mut client, OPENED).await;
    gets(&mut server, &begin::ALONE).await;
    client.write_all(QUERY).await.unwrap();
    gets_nothing(&mut server).await;
    server.write_all(OPENED).await.unwrap();
    gets(&mut server, QUERY).await;
    server.write_all(ROW).await.unwrap();
    gets(&mut client, ROW).await;
    gets_nothing(&mut client).await;
    running.abort();
}

#[tokio::test]
async fn a_block_that_its_server_refuses_is_lost_with_what_followed() {
    for waits in [false, true] {
        let (mut relay, mut client, mut server) = relay().await;
        if !waits {
            relay.begin.opens_alone = false;
        }
        let running = tokio::spawn(async move {
            let event = relay.event().await;
            (relay, event)
        });
        client.write_all(BEGIN).await.unwrap();
        gets(&mut client, OPENED).await;
        if waits {
            gets(&mut server, &begin::ALONE).await;
        }
        client.write_all(QUERY).await.unwrap();
        if !waits {
            gets(&mut server, &[&begin::AHEAD[..], QUERY].concat()).await;
        }
        let why = SqlError::cancelled("canceling statement due to user request").bytes();
        server.write_all(&why).await.unwrap();
        let (mut relay, event) = timeout(Duration::from_secs(10), running).await.unwrap().unwrap();
        assert!(matches!(&event, RelayEvent::ServerLost(why) if why.contains("user request")), "{event:?}");
        assert_eq!(relay.tracker.loss(&[], false), LossEffect::Aborted);
        relay.detach();
        relay.abort_with(b"lost".to_vec());
        let failed = [&b"lost"[..], b"Z\0\0\0\x05E"].concat();
        let told = if waits { Vec::new() } else { failed };
        assert_eq!(relay.down.unsent(), told, "in a block that has failed");
        assert_eq!(relay.failed_block.pending.is_some(), waits, "its statement waits, and is told");
    }
}

#[tokio::test]
async fn a_block_that_no_server_knows_of_fails_with_what_could_not_be_sent() {
    let (mut relay, mut client, _server) = relay().await;
    relay.detach();
    client.write_all(BEGIN).await.unwrap();
    let running = tokio::spawn(async move {
        let event = relay.event().await;
        (relay, event)
    });
    gets(&mut client, OPENED).await;
    client.write_all(QUERY).await.unwrap();
    let (mut relay, event) = running.await.unwrap();
    assert!(matches!(event, RelayEvent::Request), "{event:?}");
    relay.abort_with(b"none".to_vec());
    let running = tokio::spawn(async move { relay.event().await });
    gets(&mut client, b"noneZ\0\0\0\x05E").await;
    running.abort();
}

/// The last message of a gate that drains a session.
fn let_go(delivered: usize) -> Vec<u8> {
    let (why, delivered) = ("the primary is being moved".to_owned(), delivered as u64);
    GateMessage::Ended { why, end: StreamEnd::Released, delivered, rest: Vec::new() }.bytes()
}

#[tokio::test]
async fn a_block_whose_opening_its_gate_never_took_is_opened_at_the_next_one() {
    // In a pooled session a prelude with its own reply may precede it.
    let prelude = prelude(Some(b"app"), false).unwrap();
    for (waits, before) in [(false, QUERY), (true, QUERY), (false, &prelude[..]), (true, &prelude[..])] {
        for taken in [0, 1, begin::AHEAD.len()] {
            let (mut relay, mut client, mut server) = relay().await;
            let has_prelude = before != QUERY;
            relay.pooling.prelude = has_prelude.then(|| prelude.clone());
            if !waits {
                relay.begin.opens_alone = false;
            }
            let running = tokio::spawn(async move {
                let event = relay.event().await;
                (relay, event)
            });
            // A request before, so that the stream to the gate does not begin with the block.
            if !has_prelude {
                client.write_all(QUERY).await.unwrap();
                gets(&mut server, QUERY).await;
                server.write_all(b"Z\0\0\0\x05I").await.unwrap();
                gets(&mut client, b"Z\0\0\0\x05I").await;
            }
            client.write_all(BEGIN).await.unwrap();
            gets(&mut client, OPENED).await;
            let opening: &[u8] = if waits { &begin::ALONE } else { &begin::AHEAD };
            if !waits {
                client.write_all(QUERY).await.unwrap();
            }
            let statement = if waits { &b""[..] } else { QUERY };
            if has_prelude {
                gets(&mut server, &prelude).await;
            }
            gets(&mut server, &[opening, statement].concat()).await;
            if has_prelude {
                server.write_all(b"Z\0\0\0\x05I").await.unwrap();
            }
            server.write_all(&let_go(before.len() + taken)).await.unwrap();
            let (mut relay, event) = timeout(Duration::from_secs(10), running).await.unwrap().unwrap();
            let RelayEvent::Control(GateMessage::Ended { delivered, .. }) = event else {
                panic!("{event:?}")
            };
            // After a partial delivery the block may or may not have opened, and is lost.
            assert_eq!(
                relay.requeue_undelivered(delivered, false),
                taken == 0,
                "{waits}, {has_prelude}, {taken}"
            );
            if taken > 0 {
                assert_eq!(relay.tracker.loss(&[], false), LossEffect::Aborted);
                continue;
            }
            assert_eq!(relay.tracker.loss(&[], false), LossEffect::Keep);
            relay.detach();
            let (near, mut next) = UnixStream::pair().unwrap();
            relay.attach(BackendConnection::remote(LocalStream::try_from(near).unwrap().into()));
            let running = tokio::spawn(async move { relay.event().await });
            gets(&mut next, &[opening, statement].concat()).await;
            if waits {
                next.write_all(OPENED).await.unwrap();
                client.write_all(QUERY).await.unwrap();
                gets(&mut next, QUERY).await;
                next.write_all(ROW).await.unwrap();
            } else {
                let opened = b"1\0\0\0\x042\0\0\0\x04C\0\0\0\x0aBEGIN\x003\0\0\0\x04";
                next.write_all(&[&opened[..], ROW].concat()).await.unwrap();
            }
            gets(&mut client, ROW).await;
            // The block is open: its next statement goes alone.
            client.write_all(QUERY).await.unwrap();
            gets(&mut next, QUERY).await;
            running.abort();
        }
    }
}

#[tokio::test]
async fn a_statement_in_a_block_that_is_open_is_never_taken_back() {
    let (mut relay, mut client, mut server) = relay().await;
    relay.begin.opens_alone = false;
    let running = tokio::spawn(async move {
        let event = relay.event().await;
        (relay, event)
    });
    client.write_all(BEGIN).await.unwrap();
    gets(&mut client, OPENED).await;
    client.write_all(QUERY).await.unwrap();
    let opening = [&begin::AHEAD[..], QUERY].concat();
    gets(&mut server, &opening).await;
    let opened = b"1\0\0\0\x042\0\0\0\x04C\0\0\0\x0aBEGIN\x003\0\0\0\x04";
    server.write_all(&[&opened[..], ROW].concat()).await.unwrap();
    gets(&mut client, ROW).await;
    client.write_all(QUERY).await.unwrap();
    gets(&mut server, QUERY).await;
    server.write_all(&let_go(opening.len())).await.unwrap();
    let (mut relay, event) = timeout(Duration::from_secs(10), running).await.unwrap().unwrap();
    let RelayEvent::Control(GateMessage::Ended { delivered, .. }) = event else { panic!("{event:?}") };
    assert!(!relay.requeue_undelivered(delivered, false));
    // Not even if the gate reports that it delivered nothing.
    assert!(!relay.requeue_undelivered(0, false));
    assert_eq!(relay.tracker.loss(&[], false), LossEffect::Aborted);
}

/// A draining gate answered part of a pipeline. The rest goes to the next backend.
#[tokio::test]
async fn of_several_requests_those_are_taken_back_that_the_gate_never_took() {
    for (released, first_ends) in [(true, b'I'), (false, b'I'), (true, b'T')] {
        let (mut relay, mut client, mut server) = relay().await;
        let running = tokio::spawn(async move {
            let event = relay.event().await;
            (relay, event)
        });
        let last = b"Q\0\0\0\x0dselect 2\0";
        client.write_all(&[QUERY, QUERY, last].concat()).await.unwrap();
        gets(&mut server, &[QUERY, QUERY, last].concat()).await;
        let answers = [&b"Z\0\0\0\x05I"[..], b"Z\0\0\0\x05", &[first_ends]].concat();
        server.write_all(&[&answers[..], &let_go(2 * QUERY.len())].concat()).await.unwrap();
        gets(&mut client, &answers).await;
        let (mut relay, event) = timeout(Duration::from_secs(10), running).await.unwrap().unwrap();
        let RelayEvent::Control(GateMessage::Ended { delivered, .. }) = event else { panic!("{event:?}") };
        let taken_back = relay.requeue_undelivered(delivered, released);
        assert_eq!(taken_back, released && first_ends == b'I');
        if taken_back {
            relay.detach();
            assert_eq!(relay.up.unprocessed(), last);
        }
    }
}
