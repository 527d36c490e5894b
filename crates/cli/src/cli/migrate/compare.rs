//! Compares the rows, sequences and large objects of a database with its source's.

use super::login::ProgramLogin;
use super::plan::PlannedDatabase;
use super::programs::{ClientPrograms, LongStep};

use std::collections::{BTreeMap, BTreeSet};

const PG_CLASS: u32 = 1259;

/// OID, name, rows and checksum.
type Checksum = (u32, String, u64, String);

pub struct Comparison {
    pub rows: u64,
    pub differences: Vec<String>,
}

pub async fn compare(
    programs: &ClientPrograms,
    (source, target): (&ProgramLogin, &ProgramLogin),
    database: &PlannedDatabase,
    reader: &str,
) -> anyhow::Result<Comparison> {
    let sums = include_str!("compare.sql");
    // Each table in a transaction of its own, since one would run out of locks.
    let as_reader = format!("SET lo_compat_privileges = on; SET ROLE {reader};\n{sums}");
    let (source, target) = (source.to(&database.source.name), target.to(&database.name));
    let schema = &database.source.schema;
    let is_counted = |text: &str| text.starts_with("TABLE ") || text.starts_with("SEQUENCE ");
    let total = schema.0.iter().filter(|entry| entry.is_object() && is_counted(&entry.text)).count() + 1;
    let mut step = LongStep::begin(format!("{}: comparing", database.name));
    let (wanted, found) = tokio::try_join!(
        programs.rows(&source, sums, drop),
        programs.rows(&target, &as_reader, |done| step.show(total.saturating_sub(done).max(1), ""))
    )?;
    let omissions = schema.omissions(&database.unsupported);
    let omitted =
        schema.0.iter().filter(|entry| entry.object.0 == PG_CLASS && omissions.contains_key(&entry.number));
    Ok(differences(wanted, found, &omitted.map(|entry| entry.object.1).collect()))
}

/// `omitted`: OIDs at the source.
fn differences(source: Vec<Checksum>, target: Vec<Checksum>, omitted: &BTreeSet<u32>) -> Comparison {
    let mut target = BTreeMap::from_iter(target.into_iter().map(|(_, name, rows, sum)| (name, (rows, sum))));
    let mut comparison = Comparison { rows: 0, differences: Vec::new() };
    for (_, name, rows, sum) in source.into_iter().filter(|(oid, ..)| !omitted.contains(oid)) {
        comparison.rows += rows;
        comparison.differences.extend(match target.remove(&name) {
            None => Some(format!("{name}: missing")),
            Some((found, _)) if found != rows => Some(format!("{name}: {found} rows, not {rows}")),
            Some((_, found)) => (found != sum).then(|| format!("{name}: other values")),
        });
    }
    comparison.differences.extend(target.into_keys().map(|name| format!("{name}: not at the source")));
    comparison
}
