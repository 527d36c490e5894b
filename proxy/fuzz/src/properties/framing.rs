//! However a stream is fragmented, the same messages are found and their bytes pass unchanged. The buffer
//! never exceeds the longest message that must be seen whole. The framer of the other components finds the same messages.

use super::Dice;
use crate::codec::header::{BadLength, Header, peek};
use crate::pipe::buffer::{BUFFER_BYTES, MAX_WHOLE_BYTES, MessageBuffer, NextMessage};
use bytes::BytesMut;
use quorate_pg_wire::scan::{FRAME_LIMIT_BYTES, Scanner};
use quorate_pg_wire::{HEADER_BYTES, message, read_blocking, split_message};

/// Messages whose text is inspected.
fn whole(tag: u8) -> bool {
    matches!(tag, b'Q' | b'P' | b'B')
}

/// Reference parser: a tag, then a big-endian length that includes itself and is at most 1 GiB.
fn reference_parse(mut stream: &[u8]) -> (Vec<(u8, usize)>, bool) {
    let mut found = Vec::new();
    while stream.len() >= 5 {
        let length = u32::from_be_bytes([stream[1], stream[2], stream[3], stream[4]]) as usize;
        if !(4..1 << 30).contains(&length) {
            return (found, true);
        }
        found.push((stream[0], length + 1));
        stream = stream.get(length + 1..).unwrap_or_default();
    }
    (found, false)
}

/// Builds messages from the input, since random bytes rarely form any.
fn stream(dice: &mut Dice<'_>) -> Vec<u8> {
    let mut stream = Vec::new();
    for _ in 0..dice.byte() % 12 {
        let tag = dice.byte();
        let body = match dice.byte() {
            size @ 0..=199 => usize::from(size) % 40,
            size @ 200..=249 => (usize::from(size) - 200) * 1500,
            _ => MAX_WHOLE_BYTES - usize::from(dice.byte()) + 64,
        };
        stream.push(tag);
        stream.extend_from_slice(&(body as u32 + 4).to_be_bytes());
        stream.resize(stream.len() + body, tag ^ 0x55);
    }
    stream
}

/// Whether each reader of `quorate-pg-wire` frames the stream as the relay's codec does.
fn framer_agrees(stream: &[u8], limit: usize, dice: &mut Dice<'_>) -> bool {
    let mut expected = Vec::new();
    let mut rest = stream;
    while let Ok(Some(header)) = peek(rest)
        && let Some((whole, more)) = rest.split_at_checked(header.total)
    {
        expected.push(whole);
        rest = more;
    }
    let ends_badly = peek(rest).is_err();

    let mut buffer = BytesMut::new();
    let mut split = Vec::new();
    let mut scanner = Scanner::default();
    let mut scanned = Vec::new();
    let mut scan = Ok(());
    let mut rest = stream;
    while !rest.is_empty() {
        let (piece, more) = rest.split_at(dice.piece(rest.len()));
        rest = more;
        buffer.extend_from_slice(piece);
        while let Ok(Some((kind, body))) = split_message(&mut buffer, limit) {
            split.push(message(kind, &body));
        }
        scan = scan
            .and_then(|()| scanner.feed(piece, |head| scanned.push((head.kind, HEADER_BYTES + head.length))));
    }
    let mut rest = stream;
    let mut body = Vec::new();
    let is_read = |whole: &&[u8]| {
        read_blocking(&mut rest, limit, &mut body).is_ok_and(|kind| message(kind, &body) == *whole)
    };
    // The scanner may also report the head of an incomplete last message.
    split == expected
        && split_message(&mut buffer, limit).is_err() == ends_badly
        && scanned.starts_with(&Vec::from_iter(expected.iter().map(|whole| (whole[0], whole.len()))))
        && scanned.len() <= expected.len() + 1
        && scan.is_err() == ends_badly
        && expected.iter().all(is_read)
}

pub fn check(input: &[u8]) {
    let mut dice = Dice(input);
    let mut stream = stream(&mut dice);
    // The tail is raw fuzzer input.
    let cuts = dice.0.len() / 2;
    stream.extend_from_slice(&dice.0[..cuts]);
    let mut dice = Dice(&dice.0[cuts..]);
    let (expected, ends_badly) = reference_parse(&stream);
    assert!(framer_agrees(&stream, FRAME_LIMIT_BYTES as usize, &mut Dice(dice.0)));

    let (mut lane, mut sent, mut seen) = (MessageBuffer::default(), Vec::new(), Vec::new());
    let (mut fed, mut shown) = (0, 0);
    // Received bytes may be withheld until the lease is checked.
    let hides = dice.byte() & 1 == 1;
    if hides {
        lane.show_until(0);
    }
    let bad = loop {
        match lane.front(whole) {
            Ok(NextMessage::Whole(Header { tag, total })) => {
                let message = &lane.unprocessed()[..total];
                assert_eq!(message[0], tag);
                seen.push((tag, total));
                lane.pass(total);
            }
            Ok(NextMessage::Large(header)) => {
                assert!(header.total > BUFFER_BYTES);
                assert!(!whole(header.tag) || header.total > MAX_WHOLE_BYTES, "it was to be seen whole");
                seen.push((header.tag, header.total));
                assert!(!hides || lane.processed() + 5 <= shown, "a hidden header was processed");
                lane.begin_large(header);
            }
            Ok(NextMessage::Part(bytes)) => lane.pass(bytes),
            Err(BadLength) => break true,
            Ok(NextMessage::Nothing) if hides && shown < lane.received() => {
                shown += dice.piece((lane.received() - shown) as usize) as u64;
                lane.show_until(shown);
            }
            Ok(NextMessage::Nothing) if fed == stream.len() => break false,
            Ok(NextMessage::Nothing) => {
                // As in the relay, processed bytes are sent in pieces too.
                if lane.has_unsent() {
                    let most = lane.unsent().len();
                    let bytes = dice.piece(most);
                    sent.extend_from_slice(&lane.unsent()[..bytes]);
                    lane.advance(bytes);
                }
                if lane.has_space() {
                    let most = lane.space().len().min(stream.len() - fed);
                    let bytes = dice.piece(most);
                    lane.space()[..bytes].copy_from_slice(&stream[fed..fed + bytes]);
                    lane.fill(bytes);
                    fed += bytes;
                }
                let held = lane.unsent().len() + lane.unprocessed().len();
                assert!(held <= 2 * (MAX_WHOLE_BYTES + BUFFER_BYTES), "{held} bytes are held");
            }
        }
        assert_eq!(lane.received(), fed as u64);
        assert!(!hides || lane.processed() <= shown, "what is hidden was processed");
    };
    sent.extend_from_slice(lane.unsent());
    assert_eq!(bad, ends_badly, "a length that none can have is found, and no other");
    assert_eq!(seen, expected[..seen.len()]);
    // The last message may be too incomplete to process.
    let unseen: usize = expected[seen.len()..].len();
    assert!(unseen <= usize::from(!bad), "{unseen} messages were not found");
    assert_eq!(sent.len() as u64, lane.processed());
    assert_eq!(sent, stream[..sent.len()], "bytes leave as they came");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_that_is_off_by_one_is_noticed() {
        let agrees = |limit: u32| {
            [3, 4, FRAME_LIMIT_BYTES, FRAME_LIMIT_BYTES + 1].iter().all(|length| {
                let stream = [&b"d"[..], &length.to_be_bytes()].concat();
                framer_agrees(&stream, limit as usize, &mut Dice(&[0; 5]))
            })
        };
        assert_eq!(
            [FRAME_LIMIT_BYTES - 1, FRAME_LIMIT_BYTES, FRAME_LIMIT_BYTES + 1].map(agrees),
            [false, true, false]
        );
    }
}
