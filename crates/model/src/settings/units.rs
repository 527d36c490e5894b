//! Reads and shows quantities. As in PostgreSQL, a kB has 1024 bytes.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unit {
    /// Thousandths of a processor.
    Cores,
    Bytes,
    BytesPerSecond,
    Count,
    Milliseconds,
}

const SIZES: [(&str, u64); 5] =
    [("TB", 1 << 40), ("GB", 1 << 30), ("MB", 1 << 20), ("kB", 1 << 10), ("B", 1)];
const TIMES: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("min", 60_000), ("s", 1_000), ("ms", 1)];
/// Digits after the point that are read.
const MAX_DECIMALS: usize = 9;

impl Unit {
    /// Valid values, for hints.
    pub fn examples(self) -> &'static str {
        match self {
            Unit::Cores => "a number of processors such as 0.5, or 'unlimited'",
            Unit::Bytes => "a size such as '256MB' or '2GB', or 'unlimited'",
            Unit::BytesPerSecond => "a rate such as '10MB/s', or 'unlimited'",
            Unit::Count => "a whole number, or 'unlimited'",
            Unit::Milliseconds => "a time such as '30s', '10min' or '24h', or 'unlimited'",
        }
    }

    pub fn parse(self, text: &str) -> Option<u64> {
        let text: String =
            text.chars().filter(|c| !c.is_whitespace()).collect::<String>().to_ascii_lowercase();
        let (number, suffix) = text.split_at(text.find(|c: char| c.is_alphabetic()).unwrap_or(text.len()));
        let (whole, decimals) = number.split_once('.').unwrap_or((number, ""));
        let digits = format!("{whole}{decimals}");
        if decimals.len() > MAX_DECIMALS || !digits.bytes().all(|b| b.is_ascii_digit()) {
            return None;
        }
        let scaled = digits.parse::<u128>().ok()?.checked_mul(self.factor(suffix)?.into())?;
        let divisor = 10u128.pow(decimals.len() as u32);
        if self == Unit::Count && scaled % divisor != 0 {
            return None;
        }
        (scaled / divisor).try_into().ok()
    }

    fn factor(self, suffix: &str) -> Option<u64> {
        match (self, suffix) {
            (Unit::Cores, "" | "core" | "cores") => Some(1_000),
            (Unit::Count, "") => Some(1),
            (Unit::Bytes, "" | "b" | "bytes") => Some(1),
            (Unit::Bytes, _) => {
                let letter = suffix.strip_suffix("ib").or(suffix.strip_suffix(['b', 'i'])).unwrap_or(suffix);
                SIZES[..4]
                    .iter()
                    .find(|(name, _)| name[..1].eq_ignore_ascii_case(letter))
                    .map(|(_, size)| *size)
            }
            (Unit::BytesPerSecond, _) => Unit::Bytes.factor(suffix.strip_suffix("/s").unwrap_or(suffix)),
            (Unit::Milliseconds, _) => {
                let name = match suffix {
                    "sec" | "second" | "seconds" => "s",
                    "m" | "minute" | "minutes" => "min",
                    "hour" | "hours" => "h",
                    "day" | "days" => "d",
                    other => other,
                };
                TIMES.iter().find(|(known, _)| *known == name).map(|(_, time)| *time)
            }
            (Unit::Cores | Unit::Count, _) => None,
        }
    }

    /// With at most one decimal, or three for processors.
    pub fn show(self, value: u64) -> String {
        let scaled = |steps: &[(&str, u64)]| {
            let (name, step) =
                steps.iter().find(|(_, step)| value >= *step).unwrap_or(&steps[steps.len() - 1]);
            let tenths = (u128::from(value) * 10 + u128::from(step / 2)) / u128::from(*step);
            match tenths % 10 {
                0 => format!("{}{name}", tenths / 10),
                tenth => format!("{}.{tenth}{name}", tenths / 10),
            }
        };
        match self {
            Unit::Cores => {
                let text = format!("{}.{:03}", value / 1_000, value % 1_000);
                text.trim_end_matches('0').trim_end_matches('.').to_owned()
            }
            Unit::Bytes => scaled(&SIZES),
            Unit::BytesPerSecond => format!("{}/s", scaled(&SIZES)),
            Unit::Count => value.to_string(),
            Unit::Milliseconds => scaled(&TIMES),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const ALL: [Unit; 5] = [Unit::Cores, Unit::Bytes, Unit::BytesPerSecond, Unit::Count, Unit::Milliseconds];

    #[test]
    fn quantities_are_read_as_people_type_them() {
        for text in ["2GB", " 2 gb ", "2GiB", "2G", "2Gi", "2048MB", "2.0GB", "2147483648"] {
            assert_eq!(Unit::Bytes.parse(text), Some(2 << 30), "{text}");
        }
        assert_eq!(Unit::BytesPerSecond.parse("1.5 MB/s"), Some(3 << 19));
        assert_eq!([".05", "2", "0.5 cores"].map(|text| Unit::Cores.parse(text)), [50, 2_000, 500].map(Some));
        assert_eq!(["90s", "1.5 minutes"].map(|text| Unit::Milliseconds.parse(text)), [Some(90_000); 2]);
        for text in ["", ".", "-1", "+1", "1,5", "2XB", "1e3", "GB", "1.2.3", "99999999999TB"] {
            assert_eq!(Unit::Bytes.parse(text), None, "{text}");
        }
        assert_eq!((Unit::Count.parse("1.5"), Unit::Milliseconds.parse("5")), (None, None));
        assert_eq!([0, 50, 10_000].map(|value| Unit::Cores.show(value)), ["0", "0.05", "10"]);
    }

    proptest! {
        #[test]
        fn what_is_shown_reads_back_within_its_rounding(bits in 0..50u32, value in 0..1u64 << 50) {
            let value = value >> bits;
            for unit in ALL {
                let read = unit.parse(&unit.show(value));
                prop_assert!(read.is_some_and(|read| read.abs_diff(value) <= value / 19), "{unit:?}: {read:?}");
            }
        }

        #[test]
        fn no_text_panics(text in "[0-9. ]{0,45}\\PC{0,4}") {
            for unit in ALL {
                unit.parse(&text);
            }
        }
    }
}
