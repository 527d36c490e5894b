//! Reads one message from an asynchronous stream, and nothing beyond it.
//!
//! A bad length is an error of kind `InvalidData`. A cancelled read loses the framing; where reads are cancelled, keep a
//! buffer and use [`split_message`](crate::split_message).

use crate::frame::{FrameHeader, HEADER_BYTES, startup_body_length};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt};

/// Returns the message's kind and body.
pub async fn read_message<S: AsyncRead + Unpin + ?Sized>(
    stream: &mut S,
    limit: usize,
) -> io::Result<(u8, Vec<u8>)> {
    let header = read_header(stream, limit).await?;
    Ok((header.kind, read_body(stream, header.body_bytes).await?))
}

/// Returns a startup packet from its code on.
pub async fn read_startup<S: AsyncRead + Unpin + ?Sized>(stream: &mut S) -> io::Result<Vec<u8>> {
    let mut word = [0; 4];
    stream.read_exact(&mut word).await?;
    read_body(stream, startup_body_length(word)?).await
}

pub async fn read_header<S: AsyncRead + Unpin + ?Sized>(
    stream: &mut S,
    limit: usize,
) -> io::Result<FrameHeader> {
    let mut header = [0; HEADER_BYTES];
    stream.read_exact(&mut header).await?;
    Ok(FrameHeader::parse(header, limit)?)
}

pub async fn read_body<S: AsyncRead + Unpin + ?Sized>(stream: &mut S, length: usize) -> io::Result<Vec<u8>> {
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await?;
    Ok(body)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MAX_STARTUP_BYTES, message, split_startup, startup_message};
    use tokio::io::AsyncWriteExt;

    #[tokio::test]
    async fn a_stream_is_framed_in_chunks_of_any_size() {
        let startup = startup_message([("user", "a")]).unwrap();
        let bytes = [startup.clone(), message(b'S', b""), message(b'd', b"abc")].concat();
        for size in 1..=bytes.len() {
            let (mut near, mut far) = tokio::io::duplex(size);
            let reading = async {
                assert_eq!(read_startup(&mut far).await.unwrap(), startup[4..]);
                assert_eq!(read_message(&mut far, 7).await.unwrap(), (b'S', Vec::new()));
                assert_eq!(read_message(&mut far, 7).await.unwrap(), (b'd', b"abc".to_vec()));
            };
            tokio::join!(near.write_all(&bytes), reading).0.unwrap();
            let split = split_startup(&mut bytes::BytesMut::from(&bytes[..size])).unwrap();
            assert_eq!(split.as_deref(), (size >= startup.len()).then(|| &startup[4..]));
        }
    }

    #[tokio::test]
    async fn a_bad_length_is_refused_before_its_body() {
        for length in [0, 3, 8, u32::MAX] {
            let header = [&b"d"[..], &length.to_be_bytes()].concat();
            assert_eq!(
                read_message(&mut &header[..], 7).await.unwrap_err().kind(),
                io::ErrorKind::InvalidData
            );
        }
        for length in [0, 7, MAX_STARTUP_BYTES as u32 + 1, u32::MAX] {
            let word = length.to_be_bytes();
            assert_eq!(read_startup(&mut &word[..]).await.unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
        assert_eq!(startup_body_length(8_u32.to_be_bytes()), Ok(4));
    }
}
