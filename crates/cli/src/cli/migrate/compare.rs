//! Compares the rows, sequences and large objects of a database with its source's.

use super::extension_tables::{self, ExtensionTableContents};
use super::login::ProgramLogin;
use super::plan::PlannedDatabase;
use super::programs::{ClientPrograms, LongStep};
use anyhow::Context;
use std::collections::{BTreeMap, BTreeSet};

const PG_CLASS: u32 = 1259;

pub const RELATIONS: &str = include_str!("relations.sql");
/// Begins a query.
pub const LARGE_OBJECT_PIECES: &str = include_str!("large_objects.sql");
/// Values then have the same text on both sides.
pub const PLAIN_OUTPUT: &str = "SET DateStyle = ISO; SET IntervalStyle = postgres; SET TimeZone = 'UTC'; \
    SET extra_float_digits = 3; SET bytea_output = hex; SET row_security = off; SET quote_all_identifiers = off;\n";

/// OID, name, rows and checksum.
pub type Checksum = (u32, String, u64, String);

#[derive(Default)]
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
    let sums = &format!(
        "{PLAIN_OUTPUT}SELECT checksum FROM ({RELATIONS}) relations \\gexec\n{LARGE_OBJECT_PIECES} \
         SELECT jsonb_build_array(0, 'the large objects', count(*) FILTER (WHERE place = 0), \
         coalesce(sum(hashtextextended(concat_ws(' ', object, place, hash) COLLATE \"C\", 0)), 0)::text) FROM pieces;"
    );
    // Each table in a transaction of its own, since one would run out of locks.
    let as_reader = format!("SET lo_compat_privileges = on; SET ROLE {reader};\n{sums}");
    let (source, target) = (source.to(&database.source.name), target.to(&database.name));
    let script = PLAIN_OUTPUT.to_owned() + &extension_tables::contents_script(&database.skipped_extensions);
    let wanted: Vec<ExtensionTableContents> = programs.rows(&source, &script, drop).await?;
    if !wanted.is_empty() {
        let found: Vec<ExtensionTableContents> =
            programs.rows(&target, &format!("SET ROLE {reader};\n{script}"), drop).await?;
        extension_tables::check_copy(&wanted, &found, "drop that database at the target")
            .with_context(|| format!("database {}", database.name))?;
    }
    let schema = &database.source.schema;
    let is_counted = |text: &str| text.starts_with("TABLE ") || text.starts_with("SEQUENCE ");
    let total = schema.0.iter().filter(|entry| entry.is_object() && is_counted(&entry.text)).count() + 1;
    let mut step = LongStep::begin(format!("{}: comparing", database.name));
    let (wanted, found) = tokio::try_join!(
        programs.rows(&source, sums, drop),
        programs.rows(&target, &as_reader, |done| step.show(total.saturating_sub(done).max(1), ""))
    )?;
    Ok(differences(wanted, found, &omitted_relations(database)))
}

/// Their OIDs at the source.
pub fn omitted_relations(database: &PlannedDatabase) -> BTreeSet<u32> {
    let (entries, omissions) =
        (&database.source.schema.0, database.source.schema.omissions(&database.unsupported));
    let omitted =
        entries.iter().filter(|entry| entry.object.0 == PG_CLASS && omissions.contains_key(&entry.number));
    omitted.map(|entry| entry.object.1).collect()
}

pub fn differences(source: Vec<Checksum>, target: Vec<Checksum>, omitted: &BTreeSet<u32>) -> Comparison {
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
