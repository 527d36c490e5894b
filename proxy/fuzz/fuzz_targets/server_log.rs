#![no_main]

use quorate_pg_files::suspect_file::SuspectFile;

// A tenant chooses the text of an error, and the daemon puts the path that it names into SQL.
libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let Some(suspect) = SuspectFile::named_in(&String::from_utf8_lossy(input)) else { return };
    let path = suspect.file.to_string();
    assert!(!path.contains("..") && !path.contains(['\'', '\\']), "{path}");
    let again =
        SuspectFile::named_in(&format!("ERROR:  could not read block {} in file \"{path}\"", suspect.page));
    assert_eq!(again, Some(suspect));
});
