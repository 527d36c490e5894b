//! Compares a file's samples with today's types, and finds the samples that it lacks.

use crate::file::{self, RecordedSample, shown};
use crate::walk::{self, VariantUse};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::PathBuf;

const RECORD_VARIABLE: &str = "QUORATE_RECORD";

#[must_use = "only `check` reports faults"]
pub struct Records {
    path: PathBuf,
    /// The samples whose label the test has not named yet.
    unclaimed: Vec<RecordedSample>,
    covered: BTreeSet<VariantUse>,
    faults: Vec<String>,
    /// Each with the variants that only it holds.
    missing: Vec<(RecordedSample, String)>,
}

/// Today's reading of some bytes.
struct Reading {
    meaning: Option<String>,
    variants: Vec<VariantUse>,
}

impl Records {
    pub fn open(path: impl Into<PathBuf>) -> Records {
        let path = path.into();
        let unclaimed = file::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        Records { path, unclaimed, covered: BTreeSet::new(), faults: Vec::new(), missing: Vec::new() }
    }

    /// A variant needs one sample in the file, so samples stay short if small types come before those that hold them.
    pub fn postcard<T: Serialize + DeserializeOwned>(self, label: &str) -> Records {
        self.codec::<T>(
            label,
            |value| postcard::to_vec(&value).ok(),
            |bytes| postcard::from_bytes(bytes).ok(),
        )
    }

    /// A type with an encoding of its own.
    pub fn codec<T: Serialize + DeserializeOwned>(
        self,
        label: &str,
        encode: impl Fn(T) -> Option<Vec<u8>>,
        decode: impl Fn(&[u8]) -> Option<T>,
    ) -> Records {
        self.compare(label, invented::<T>(&encode), &|bytes| {
            let value = decode(bytes).ok_or("cannot be decoded")?;
            let reading = reading_of(&value)?;
            same_bytes(bytes, &encode(value).ok_or("cannot be encoded again")?).map(|()| reading)
        })
    }

    /// An encoding that is no longer written.
    pub fn decoder<T: Serialize + DeserializeOwned>(
        self,
        label: &str,
        decode: impl Fn(&[u8]) -> Option<T>,
    ) -> Records {
        self.compare(label, Vec::new(), &|bytes| reading_of(&decode(bytes).ok_or("cannot be decoded")?))
    }

    /// JSON names its fields itself. Their order may change, and optional ones may be added.
    pub fn json<T: Serialize + DeserializeOwned>(self, label: &str) -> Records {
        self.compare(label, invented::<T>(&|value| serde_json::to_vec(&value).ok()), &|bytes| {
            let value: T = serde_json::from_slice(bytes).map_err(undecodable)?;
            let again = serde_json::to_value(&value).map_err(undecodable)?;
            if !includes(&again, &serde_json::from_slice(bytes).map_err(undecodable)?) {
                return Err(format!("is now written as {again}"));
            }
            Ok(Reading { meaning: None, ..reading_of(&value)? })
        })
    }

    /// What a hand-written encoding makes of one value. Another assertion must show that it is read back.
    pub fn fixed(self, label: &str, bytes: impl AsRef<[u8]>) -> Records {
        let bytes = bytes.as_ref();
        self.compare(label, vec![bytes.to_vec()], &|recorded| {
            same_bytes(recorded, bytes).map(|()| Reading::NONE)
        })
    }

    /// An encoding that differs each time, such as a cipher's. `is_read` decodes it and compares the value.
    pub fn readable(self, label: &str, bytes: Vec<u8>, is_read: impl Fn(&[u8]) -> bool) -> Records {
        self.compare(label, vec![bytes], &|recorded| {
            if is_read(recorded) { Ok(Reading::NONE) } else { Err("cannot be decoded".to_owned()) }
        })
    }

    /// Panics on a fault, and on a missing sample unless `QUORATE_RECORD=1` has it appended.
    #[track_caller]
    pub fn check(self) {
        let path = self.path.clone();
        let faults = self.finish(std::env::var_os(RECORD_VARIABLE).is_some_and(|value| value == "1"));
        assert!(faults.is_empty(), "{}:\n{}", path.display(), faults.join("\n"));
    }

    pub(crate) fn finish(mut self, may_append: bool) -> Vec<String> {
        let labels = BTreeSet::from_iter(self.unclaimed.iter().map(|sample| &sample.label));
        self.faults.extend(labels.iter().map(|label| format!("{label}: the test no longer checks it")));
        if !self.faults.is_empty() || self.missing.is_empty() {
            return self.faults;
        }
        let (samples, variants): (Vec<_>, Vec<_>) = self.missing.into_iter().unzip();
        if may_append {
            return Vec::from_iter(file::append(&self.path, &samples).err().map(|error| error.to_string()));
        }
        let lack = |(sample, variants): (&RecordedSample, String)| {
            format!(
                "{}: no sample{variants}; add it by running this test with {RECORD_VARIABLE}=1",
                sample.label
            )
        };
        samples.iter().zip(variants).map(lack).collect()
    }

    /// `candidates` are today's encodings. Those with a variant that no sample holds are missing.
    fn compare(
        mut self,
        label: &str,
        candidates: Vec<Vec<u8>>,
        read: &dyn Fn(&[u8]) -> Result<Reading, String>,
    ) -> Records {
        let samples = Vec::from_iter(self.unclaimed.extract_if(.., |sample| sample.label == label));
        let mut has_sample = !samples.is_empty();
        for sample in samples {
            let fault = match read(&sample.bytes) {
                Ok(Reading { meaning, variants }) if meaning == sample.meaning => {
                    self.covered.extend(variants);
                    continue;
                }
                Ok(Reading { meaning, .. }) => format!("now means\n    {}", meaning.unwrap_or_default()),
                Err(fault) => fault,
            };
            let meant = sample.meaning.map(|meant| format!("\n  but meant\n    {meant}")).unwrap_or_default();
            self.faults.push(format!("{label}: {} {fault}{meant}", shown(&sample.bytes)));
        }
        for bytes in candidates {
            match read(&bytes) {
                Ok(Reading { meaning, mut variants }) => {
                    variants.retain(|variant| self.covered.insert(*variant));
                    if !std::mem::replace(&mut has_sample, true) || !variants.is_empty() {
                        let names =
                            variants.iter().map(|new| format!(" of {}::{}", new.enum_name, new.name()));
                        let names = Vec::from_iter(names).join(",");
                        self.missing
                            .push((RecordedSample { label: label.to_owned(), bytes, meaning }, names));
                    }
                }
                Err(fault) => self.faults.push(format!("{label}: today's own {} {fault}", shown(&bytes))),
            }
        }
        self
    }
}

impl Reading {
    const NONE: Reading = Reading { meaning: None, variants: Vec::new() };
}

fn invented<T: DeserializeOwned>(encode: &dyn Fn(T) -> Option<Vec<u8>>) -> Vec<Vec<u8>> {
    let name = std::any::type_name::<T>();
    let values = walk::invent().unwrap_or_else(|error| panic!("inventing a {name}: {error}"));
    values.into_iter().map(|value| encode(value).unwrap_or_else(|| panic!("encoding a {name}"))).collect()
}

fn reading_of<T: Serialize + DeserializeOwned>(value: &T) -> Result<Reading, String> {
    let bytes = postcard::to_vec(value).map_err(undecodable)?;
    let walk = walk::describe::<T>(&bytes).map_err(undecodable)?;
    Ok(Reading { meaning: Some(walk.meaning), variants: walk.variants })
}

fn undecodable(error: impl Display) -> String {
    format!("cannot be decoded: {error}")
}

fn same_bytes(recorded: &[u8], today: &[u8]) -> Result<(), String> {
    if recorded == today { Ok(()) } else { Err(format!("is now written as {}", shown(today))) }
}

/// Whether `whole` is `part`, except for further fields.
fn includes(whole: &Value, part: &Value) -> bool {
    match (whole, part) {
        (Value::Object(whole), Value::Object(part)) => {
            part.iter().all(|(name, part)| whole.get(name).is_some_and(|whole| includes(whole, part)))
        }
        (Value::Array(whole), Value::Array(part)) => {
            whole.len() == part.len() && whole.iter().zip(part).all(|(whole, part)| includes(whole, part))
        }
        _ => whole == part,
    }
}
