//! However a stream is fragmented, the same messages are found and their bytes pass unchanged. The buffer
//! never exceeds the longest message that must be seen whole.

use super::Dice;
use crate::codec::header::{BadLength, Header};
use crate::pipe::buffer::{BUFFER_BYTES, MAX_WHOLE_BYTES, MessageBuffer, NextMessage};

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

pub fn check(input: &[u8]) {
    let mut dice = Dice(input);
    let mut stream = stream(&mut dice);
    // The tail is raw fuzzer input.
    let cuts = dice.0.len() / 2;
    stream.extend_from_slice(&dice.0[..cuts]);
    let mut dice = Dice(&dice.0[cuts..]);
    let (expected, ends_badly) = reference_parse(&stream);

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
