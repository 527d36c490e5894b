#![no_main]

use quorate_units::{ScriptFile, tenant_list, text};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let Ok(decoded) = text::decode(input) else { return };
    let (parameters, lines) = (["tenant", "company"], 1..=decoded.matches('\n').count() + 1);
    match ScriptFile::parse("1.sql", &decoded, &parameters) {
        Ok(file) => assert!(file.statements.iter().all(|statement| lines.contains(&statement.line))),
        Err(fault) => assert!(lines.contains(&fault.line)),
    }
    match tenant_list::parse(&decoded, &parameters) {
        Ok(rows) => assert!(rows.iter().all(|row| lines.contains(&row.line))),
        Err(fault) => assert!(lines.contains(&fault.line)),
    }
});
