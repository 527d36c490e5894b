//! Copies a session's bytes between the link and a gate.

use std::time::Duration;
use tokio::io::{self, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::oneshot;

/// How long the entry node gets to close the link after the gate's last message.
const CLOSE_LIMIT: Duration = Duration::from_secs(30);

/// A gate's last message tells which requests it has taken. It must reach the entry node although a later request can
/// no longer be written, or that request's outcome would be unknown. `copy_bidirectional` stops at such a write.
pub async fn splice(
    link: impl AsyncRead + AsyncWrite,
    gate: impl AsyncRead + AsyncWrite,
    buffer_bytes: usize,
) -> io::Result<()> {
    let ((from_link, mut to_link), (from_gate, mut to_gate)) = (io::split(link), io::split(gate));
    let (has_replied, replies_end) = oneshot::channel::<()>();
    let requests = async {
        let mut from_link = BufReader::with_capacity(buffer_bytes, from_link);
        let _ = io::copy(&mut from_link, &mut to_gate).await;
        let _ = to_gate.shutdown().await;
        // TCP resets a connection that is closed with unread data, and that too could lose the message.
        io::copy(&mut from_link, &mut io::sink()).await
    };
    let replies = async {
        io::copy(&mut BufReader::with_capacity(buffer_bytes, from_gate), &mut to_link).await?;
        drop(has_replied);
        to_link.shutdown().await
    };
    let overdue = async {
        let _ = replies_end.await;
        tokio::time::sleep(CLOSE_LIMIT).await;
    };
    tokio::select! {
        ended = async { tokio::try_join!(requests, replies) } => ended.map(drop),
        () = overdue => Err(io::ErrorKind::TimedOut.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncReadExt;

    #[tokio::test]
    async fn the_last_message_of_a_gate_outlasts_a_request_that_comes_too_late() -> io::Result<()> {
        let ((mut entry, link), (near, mut gate)) = (io::duplex(64), io::duplex(64));
        gate.write_all(b"ended").await?;
        drop(gate);
        entry.write_all(b"COMMIT").await?;
        entry.shutdown().await?;
        splice(link, near, 64).await?;
        let mut received = String::new();
        entry.read_to_string(&mut received).await?;
        assert_eq!(received, "ended");
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn an_entry_node_that_never_closes_the_link_is_not_awaited_for_ever() {
        let (_entry, link) = io::duplex(64);
        let (near, gate) = io::duplex(64);
        drop(gate);
        let ended = tokio::time::timeout(2 * CLOSE_LIMIT, splice(link, near, 64)).await;
        assert_eq!(ended.unwrap().unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
