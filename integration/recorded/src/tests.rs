//! Plants changes in a recorded type, and requires that the incompatible ones are found.

use crate::Records;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

/// Defines a module whose `Message` holds these variants and fields, deep inside.
macro_rules! version {
    ($module:ident, { $($variants:tt)* }, { $($fields:tt)* }) => {
        mod $module {
            use super::*;
            #[derive(Serialize, Deserialize)]
            pub(super) enum Message { Ping, Batch(Vec<Message>), Report(Option<Vec<Result<Span, Kind>>>) }
            #[derive(Serialize, Deserialize)]
            pub(super) enum Kind { $($variants)* }
            #[derive(Serialize, Deserialize)]
            pub(super) struct Span { $($fields)* }
        }
    };
}

version!(released, { Read, Write }, { from: u64, to: u64 });
version!(moved, { Read, Write }, { from: u64, to: u64 });
version!(appended_variant, { Read, Write, Flush }, { from: u64, to: u64 });
version!(reordered_variants, { Write, Read }, { from: u64, to: u64 });
version!(removed_variant, { Read }, { from: u64, to: u64 });
version!(swapped_fields, { Read, Write }, { to: u64, from: u64 });
version!(added_field, { Read, Write }, { from: u64, to: u64, step: Option<u64> });
version!(removed_field, { Read, Write }, { from: u64 });
version!(narrowed_field, { Read, Write }, { from: u64, to: u32 });

fn postcard_faults<T: Serialize + DeserializeOwned>(file: &NamedTempFile, may_append: bool) -> String {
    Records::open(file.path()).postcard::<T>("message").finish(may_append).join("\n")
}

fn json_faults<T: Serialize + DeserializeOwned>(file: &NamedTempFile, may_append: bool) -> String {
    Records::open(file.path()).json::<T>("message").finish(may_append).join("\n")
}

fn recorded_by(faults: fn(&NamedTempFile, bool) -> String) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    assert!(faults(&file, false).contains("no sample"));
    assert_eq!(faults(&file, true), "");
    file
}

fn text(file: &NamedTempFile) -> String {
    std::fs::read_to_string(file.path()).unwrap()
}

#[test]
fn samples_hold_every_variant_and_name_no_module() {
    let file = recorded_by(postcard_faults::<released::Message>);
    let text = text(&file);
    assert_eq!(
        Vec::from_iter(text.lines().filter_map(|line| line.strip_prefix("means "))),
        [
            "Ping",
            "Batch([Ping])",
            "Report(Some([Ok({from: 201u64, to: 202u64})]))",
            "Report(Some([Err(Read)]))",
            "Report(Some([Err(Write)]))",
        ]
    );
    assert_eq!(postcard_faults::<moved::Message>(&file, false), "");
}

#[test]
fn incompatible_changes_are_found_and_cannot_be_recorded() {
    let file = recorded_by(postcard_faults::<released::Message>);
    let before = text(&file);
    for (faults, expected) in [
        (postcard_faults::<reordered_variants::Message>(&file, true), "now means"),
        (postcard_faults::<removed_variant::Message>(&file, true), "cannot be decoded"),
        (postcard_faults::<swapped_fields::Message>(&file, true), "{to: 201u64, from: 202u64}"),
        (postcard_faults::<added_field::Message>(&file, true), "cannot be decoded"),
        (postcard_faults::<removed_field::Message>(&file, true), "is now written as"),
        (postcard_faults::<narrowed_field::Message>(&file, true), "to: 202u32"),
        (Records::open(file.path()).finish(true).join("\n"), "no longer checks"),
    ] {
        assert!(faults.contains(expected), "{expected}: {faults}");
    }
    assert_eq!(text(&file), before);
}

#[test]
fn an_appended_variant_needs_a_sample_which_is_only_added() {
    let file = recorded_by(postcard_faults::<released::Message>);
    let (before, faults) = (text(&file), postcard_faults::<appended_variant::Message>);
    assert!(faults(&file, false).contains("no sample of Kind::Flush;"));
    assert_eq!(text(&file), before);
    assert_eq!([faults(&file, true), faults(&file, false), faults(&file, true)], ["", "", ""]);
    assert_eq!(text(&file), before + "message\nhex 0201010102\nmeans Report(Some([Err(Flush)]))\n\n");
}

#[test]
fn json_may_gain_optional_fields_but_lose_none() {
    let file = recorded_by(json_faults::<released::Message>);
    assert_eq!(json_faults::<added_field::Message>(&file, false), "");
    assert_eq!(json_faults::<swapped_fields::Message>(&file, false), "");
    assert!(json_faults::<removed_field::Message>(&file, false).contains("is now written as"));
    assert!(json_faults::<removed_variant::Message>(&file, false).contains("cannot be decoded"));
    assert!(json_faults::<appended_variant::Message>(&file, false).contains("no sample of Kind::Flush"));
}

#[test]
fn a_changed_hand_written_encoding_is_found() {
    let file = NamedTempFile::new().unwrap();
    let faults = |line: &str, first: u8| {
        let records = Records::open(file.path()).fixed("line", line).fixed("escape", "one\\ntwo");
        records.readable("sealed", vec![first], |bytes| bytes == [first]).finish(true).len()
    };
    assert_eq!(
        [faults("1.2\n", 1), faults("1.2\n", 1), faults("2.1\n", 1), faults("1.2\n", 2)],
        [0, 0, 1, 1]
    );
}
