//! A file of samples.
//!
//! ```text
//! sample := label, newline, ("hex " | "text ") bytes, newline, ["means " meaning, newline], newline
//! ```

use std::io::{self, Write};
use std::path::Path;

pub struct RecordedSample {
    /// Shared by the samples of one type.
    pub label: String,
    pub bytes: Vec<u8>,
    pub meaning: Option<String>,
}

impl RecordedSample {
    fn parse(text: &str) -> Option<RecordedSample> {
        let mut lines = text.lines();
        let label = lines.next()?.to_owned();
        let bytes = match lines.next()?.split_once(' ')? {
            ("hex", digits) => hex::decode(digits).ok()?,
            ("text", text) => text.replace("\\n", "\n").into_bytes(),
            _ => return None,
        };
        let meaning = match lines.next() {
            Some(line) => Some(line.strip_prefix("means ")?.to_owned()),
            None => None,
        };
        lines.next().is_none().then_some(RecordedSample { label, bytes, meaning })
    }

    fn text(&self) -> String {
        let meaning = self.meaning.as_ref().map(|meaning| format!("means {meaning}\n")).unwrap_or_default();
        format!("{}\n{}\n{meaning}\n", self.label, shown(&self.bytes))
    }
}

/// Bytes as a file has them.
pub fn shown(bytes: &[u8]) -> String {
    let is_plain = |byte: &u8| matches!(byte, b' '..=b'~' | b'\n') && *byte != b'\\';
    // Binary encodings of a few bytes often look like text.
    if bytes.len() > 3 && bytes.iter().all(is_plain) {
        format!("text {}", String::from_utf8_lossy(bytes).replace('\n', "\\n"))
    } else {
        format!("hex {}", hex::encode(bytes))
    }
}

/// A missing file has no samples.
pub fn read(path: &Path) -> io::Result<Vec<RecordedSample>> {
    let text = match std::fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        text => text?,
    };
    let texts = text.split("\n\n").map(|text| text.trim_matches('\n')).filter(|text| !text.is_empty());
    texts
        .map(|text| RecordedSample::parse(text).ok_or(io::Error::other(format!("not a sample: {text}"))))
        .collect()
}

pub fn append(path: &Path, samples: &[RecordedSample]) -> io::Result<()> {
    path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    let text = String::from_iter(samples.iter().map(RecordedSample::text));
    std::fs::File::options().create(true).append(true).open(path)?.write_all(text.as_bytes())
}
