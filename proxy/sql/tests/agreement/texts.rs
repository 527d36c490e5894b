//! Seeded random SQL. In each list of fragments, `|` is the separator.

use quorate_sql::tokens::SqlDialect;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const JUMBLE: &str = "'|'|''|\"|\\|\\'|E'|n'|B'|x'|U&'|u&\"| uescape |'!'|$$|$a$|$b$|$|$1|--|/*|*/|*|/|-|\n|\r|\t|\x0b|\x0c| | |\
    ;|;SELECT |'\n'|a|e|u|&|#|1|0x|.|é|\u{a0}|😀|a_name_of_thirty_one_characters";
const GAPS: &str = " |\n|\r|\t|\x0b|\x0c|-- ';\n|-- \";\r|/* '; */|/* /* ; */ -- $$ */|/*/ **/";
/// These fragments are valid within any quotes.
const CONTENT: &str = "z|Z|;|--|/*|*/| |\n|\r|\x0b|é|\u{a0}|😀|$z ";
const IN_STRINGS: &str = "''|\"|$$|'\n'|'\r'|' -- ';\n\t-- z\r '|'\x0c\n'|'\x0b\n\x0b'";
const BACKSLASH_ESCAPES: &str =
    r"\\|\'|\b|\f|\n|\r|\t|\v|\z|\é|\7|\47|\101|\501|\8|\x|\x4|\x27|\xc3\xa9|\u00e9|\U0001F600|\ud83d\ude00";
const UNICODE_ESCAPES: &str = r"\\|\0027|\00E9|\+01F600|\d83d\de00";

pub struct Texts {
    random: StdRng,
    pub has_vertical_tabs: bool,
}

impl Texts {
    pub fn new(has_vertical_tabs: bool) -> Texts {
        let seed = std::env::var("QUORATE_SEED").map_or(1, |seed| seed.parse().unwrap());
        Texts { random: StdRng::seed_from_u64(seed), has_vertical_tabs }
    }

    /// Chooses a length from 1 to `most`, often a small one.
    pub fn chunk(&mut self, most: usize) -> usize {
        let limit = if self.random.random_bool(0.7) { most.min(4) } else { most };
        self.random.random_range(1..=limit)
    }

    fn some(&mut self, lists: &[&str], most: usize) -> String {
        let mut text = String::new();
        for _ in 0..self.random.random_range(1..=most) {
            let mut list = Vec::from_iter(lists[self.random.random_range(0..lists.len())].split('|'));
            list.retain(|fragment| {
                self.has_vertical_tabs || !fragment.contains('\x0b') && *fragment != r"\v"
            });
            text += list[self.random.random_range(0..list.len())];
        }
        text
    }

    /// Returns a text that need not be SQL.
    pub fn jumble(&mut self) -> String {
        self.some(&[JUMBLE], 16)
    }

    /// Returns statements with a jumble in quotes or in a comment, which it may break out of.
    pub fn enclosed_jumble(&mut self) -> String {
        let form = self.some(&["'@'|E'@'|E''\n'@'|$a$@$a$|1 AS \"@\"|1 /*@*/|1 --@"], 1);
        format!("SELECT {}; SELECT 2", form.replace('@', &self.some(&[JUMBLE], 5)))
    }

    /// Returns valid statements `SELECT string AS name`.
    pub fn selects(&mut self, dialect: SqlDialect) -> String {
        let mut text = String::new();
        for _ in 0..self.random.random_range(1..=3) {
            for token in ["SELECT", &self.string(dialect), "as", &self.name(), ";"] {
                text += token;
                text += &self.some(&[GAPS], 2);
            }
        }
        text
    }

    fn string(&mut self, dialect: SqlDialect) -> String {
        let is_standard = dialect == SqlDialect::Standard;
        match self.random.random_range(0..6) {
            0 => format!("E'{}'", self.some(&[CONTENT, IN_STRINGS, BACKSLASH_ESCAPES], 8)),
            1 => format!("$a${}$a$", self.some(&[CONTENT, r"'|\|$|$b$|$A$"], 8)),
            2 => format!("{0}{1}{0}", self.some(&["$$|$é_1$"], 1), self.some(&[CONTENT, r"'|\"], 8)),
            3 if is_standard => self.unicode('\'', IN_STRINGS),
            _ => {
                let backslashes = if is_standard { r"\|\n" } else { BACKSLASH_ESCAPES };
                format!("{}'{}'", self.some(&["||N"], 1), self.some(&[CONTENT, IN_STRINGS, backslashes], 8))
            }
        }
    }

    fn name(&mut self) -> String {
        match self.random.random_range(0..5) {
            0 => self.unicode('"', "\"\"|'"),
            1 | 2 => format!("\"{}\"", self.some(&[CONTENT, "\"\"|'|\\"], 50)),
            _ => self.some(&["Z|_|É|\u{a0}"], 1) + &self.some(&["e|Z|1|$|$a$|é|😀"], 40),
        }
    }

    fn unicode(&mut self, quote: char, quotes: &str) -> String {
        let token = format!("U&{quote}{}{quote}", self.some(&[CONTENT, quotes, UNICODE_ESCAPES], 8));
        match self.random.random_bool(0.5) {
            true => token,
            false => format!("{}{}UEscape '!'", token.replace('\\', "!"), self.some(&[GAPS], 2)),
        }
    }
}
