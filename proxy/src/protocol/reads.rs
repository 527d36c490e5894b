//! Finds what a client's messages execute, if by their texts they only read.

use super::prepared::PreparedStatements;
use crate::codec::frontend::used_statement;
use crate::codec::header::{HEADER_BYTES, c_string, peek};
use crate::sql::is_plain_read;

/// Of all texts together, which a gate has to analyse.
const MAX_TEXT_BYTES: usize = 256 * 1024;

/// `None` if a statement may write, or is unknown.
pub fn texts_of_reads(mut messages: &[u8], prepared: &PreparedStatements) -> Option<Vec<Vec<u8>>> {
    let (mut texts, mut parsed, mut known) = (Vec::<&[u8]>::new(), Vec::new(), Vec::new());
    let mut is_bound = false;
    while !messages.is_empty() {
        let header = peek(messages).ok()??;
        let (message, rest) = messages.split_at_checked(header.total)?;
        let body = &message[HEADER_BYTES..];
        match header.tag {
            b'Q' => texts.push(c_string(body)?.0),
            b'P' => {
                let (name, text) = c_string(body)?;
                // What an earlier Bind has used under this name is no longer on record.
                if known.contains(&name) {
                    return None;
                }
                parsed.push((name, c_string(text)?.0));
            }
            b'B' => {
                let name = used_statement(b'B', body)?;
                let here = parsed.iter().rfind(|(parsed, _)| *parsed == name).map(|(_, text)| *text);
                known.extend(here.is_none().then_some(name));
                let text = here.or_else(|| Some(prepared.get(name)?.text()))?;
                texts.push(c_string(text).map_or(text, |(text, _)| text));
                is_bound = true;
            }
            // Otherwise its portal is of an earlier request.
            b'E' if is_bound => {}
            b'D' | b'C' | b'S' | b'H' | b'X' => {}
            _ => return None,
        }
        messages = rest;
    }
    texts.sort_unstable();
    texts.dedup();
    let fits = texts.iter().map(|text| text.len()).sum::<usize>() <= MAX_TEXT_BYTES;
    (fits && texts.iter().all(|text| is_plain_read(text))).then(|| texts.into_iter().map(Vec::from).collect())
}
