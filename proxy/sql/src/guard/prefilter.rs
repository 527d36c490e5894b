//! A fast test, run on every statement, that rules out the guard's patterns and detects multiple statements.
//!
//! It matches three letters of every pattern with one table lookup per byte: *shift-and* (Baeza-Yates and
//! Gonnet, "A New Approach to Text Searching", 1992). Only texts that match get the full search.

/// Every pattern contains one of these, ignoring case.
const FRAGMENTS: [&[u8; 3]; 9] = [b"mmi", b"llb", b"bor", b"epa", b"end", b"t_c", b"g_d", b"^pg", b"riz"];

/// For each byte, the positions it matches: three bits per fragment, then two for a semicolon followed by a
/// non-zero byte.
const PLACES: [u32; 256] = {
    let mut places = [0u32; 256];
    let mut fragment = 0;
    while fragment < FRAGMENTS.len() {
        let mut letter = 0;
        while letter < 3 {
            let byte = FRAGMENTS[fragment][letter];
            places[byte as usize] |= 1 << (3 * fragment + letter);
            places[byte.to_ascii_uppercase() as usize] |= 1 << (3 * fragment + letter);
            letter += 1;
        }
        fragment += 1;
    }
    places[b';' as usize] |= 1 << 27;
    let mut byte = 1;
    while byte < 256 {
        places[byte] |= 1 << 28;
        byte += 1;
    }
    places
};

/// The first position of each fragment and the semicolon.
const FIRST: u32 = 0o111_111_111 | 1 << 27;
/// The last position of each fragment.
const LAST: u32 = 0o444_444_444;
const GOES_ON: u32 = 1 << 28;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PrefilterResult {
    /// The text may hold a pattern of the guard; if not, it holds none.
    pub patterns: bool,
    /// Text follows a semicolon.
    pub several: bool,
}

#[inline]
pub fn prefilter(text: &[u8]) -> PrefilterResult {
    let (mut places, mut seen) = (0, 0);
    for byte in text {
        // A bit that shifts into the next fragment is harmless, because `FIRST` sets it anyway.
        places = (places << 1 | FIRST) & PLACES[usize::from(*byte)];
        seen |= places;
    }
    PrefilterResult { patterns: seen & LAST != 0, several: seen & GOES_ON != 0 }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::{PATTERNS, scan};
    use super::*;
    use proptest::prelude::*;

    fn lets_through(text: &[u8]) -> bool {
        prefilter(text).patterns
    }

    #[test]
    fn a_semicolon_at_the_end_is_not_followed_by_a_statement() {
        assert!(!prefilter(b"select 1;").several && !prefilter(b"select 1;\0").several);
        assert!(prefilter(b"select 1; select 2").several && prefilter(b"select ';'\0").several);
    }

    #[test]
    fn every_pattern_is_let_through_and_ordinary_statements_are_not() {
        for pattern in PATTERNS {
            for text in [pattern.to_owned(), pattern.to_ascii_uppercase(), format!("select '{pattern}', 1")] {
                assert!(lets_through(text.as_bytes()), "{text}");
            }
            assert!(!lets_through(&pattern.as_bytes()[..2]), "{pattern}");
        }
        for text in [
            "SELECT abalance FROM pgbench_accounts WHERE aid = 4612;",
            "UPDATE pgbench_accounts SET abalance = abalance + -12 WHERE aid = 1 AND bid IS NOT NULL",
            "insert into orders (id, customer, total) values ($1, $2, $3) returning id",
            "",
        ] {
            assert!(!lets_through(text.as_bytes()), "{text}");
        }
    }

    proptest! {
        #[test]
        fn the_prefilter_has_no_false_negatives(
            parts in prop::collection::vec(prop_oneof![
                prop::sample::select(PATTERNS.to_vec()).prop_map(|p| p.as_bytes().to_vec()),
                prop::sample::select(PATTERNS.to_vec()).prop_map(|p| p.as_bytes()[..p.len() / 2].to_vec()),
                prop::sample::select(PATTERNS.to_vec()).prop_map(|p| p.as_bytes()[p.len() / 2..].to_vec()),
                prop::collection::vec(any::<u8>(), 0..4),
            ], 0..6),
        ) {
            let text = parts.concat();
            prop_assert!(lets_through(&text) || !scan(&text).any());
        }
    }
}
