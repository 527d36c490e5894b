//! Whether a text may hold anything that the guard looks for: asked of every statement, and mostly answered with no.
//! And whether there is more than one statement in it.
//!
//! One pass with one look at a table a byte, for three letters of each pattern at once: *shift-and* (Baeza-Yates and Gonnet,
//! "A New Approach to Text Searching", 1992). Only what is let through is searched for the patterns themselves.

/// Of each pattern of the guard at least one of these, small letters for either case.
const FRAGMENTS: [&[u8; 3]; 6] = [b"mmi", b"llb", b"bor", b"epa", b"end", b"t_c"];

/// By byte, the places of fragments at which it may stand: three bits for each, then two for a semicolon and anything but the
/// end of the text behind it.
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
    places[b';' as usize] |= 1 << 18;
    let mut byte = 1;
    while byte < 256 {
        places[byte] |= 1 << 19;
        byte += 1;
    }
    places
};

/// The first place of each.
const FIRST: u32 = 0o111111 | 1 << 18;
/// The last places of what the guard looks for.
const LAST: u32 = 0o444444;
const GOES_ON: u32 = 1 << 19;

/// What is left in the sieve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Left {
    /// The text may hold a pattern of the guard; if not, it holds none.
    pub patterns: bool,
    /// Something stands behind a semicolon.
    pub several: bool,
}

#[inline]
pub fn sift(text: &[u8]) -> Left {
    let (mut places, mut seen) = (0, 0);
    for byte in text {
        // Whatever ended at the last place of one fragment falls on the first of the next, where everything may begin.
        places = (places << 1 | FIRST) & PLACES[usize::from(*byte)];
        seen |= places;
    }
    Left { patterns: seen & LAST != 0, several: seen & GOES_ON != 0 }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::{PATTERNS, scan};
    use super::*;
    use proptest::prelude::*;

    fn lets_through(text: &[u8]) -> bool {
        sift(text).patterns
    }

    #[test]
    fn a_semicolon_at_the_end_is_not_followed_by_a_statement() {
        assert!(!sift(b"select 1;").several && !sift(b"select 1;\0").several);
        assert!(sift(b"select 1; select 2").several && sift(b"select ';'\0").several);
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
        fn what_is_held_back_holds_no_pattern(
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
