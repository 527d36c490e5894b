//! Copies what logical replication does not carry: tables without a key, unlogged ones, sequences and large objects.

use super::link::{DatabaseLink, SourceRelation};
use crate::cli::migrate::compare::LARGE_OBJECT_PIECES;
use crate::cli::migrate::findings::some_of;
use crate::cli::migrate::rows::SequenceState;
use anyhow::ensure;
use quorate_proxy::sql::quote::literal;
use std::collections::BTreeMap;

/// A restore has created them in the order of their dependencies. PostgreSQL refreshes each as its owner.
pub const REFRESH_VIEWS: &str = "SET row_security = on; SET session_replication_role = replica; SELECT format('REFRESH MATERIALIZED VIEW %s', oid::regclass) \
    FROM pg_class WHERE relkind = 'm' AND relispopulated ORDER BY oid";
/// In one query, which locks them all.
const SEQUENCES_AT_ONCE: usize = 200;
/// For each large object its OID, its hash, and the statements that give it its owner, privileges and comment.
const LARGE_OBJECTS: &str = "SELECT jsonb_build_array(oid::bigint, hash, concat( \
        format('ALTER LARGE OBJECT %s OWNER TO %s; COMMENT ON LARGE OBJECT %1$s IS %3$L;', oid, lomowner::regrole, obj_description(oid, 'pg_largeobject')), \
        (SELECT string_agg(one, '' ORDER BY one COLLATE \"C\") FROM aclexplode(lomacl), format(' GRANT %s ON LARGE OBJECT %s TO %s%s;', privilege_type, oid, \
            coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC'), CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END) one WHERE grantee <> lomowner))) \
    FROM pg_largeobject_metadata JOIN (SELECT object AS oid, md5(string_agg(hash, '' ORDER BY place)) AS hash FROM pieces GROUP BY 1) hashes USING (oid);";

/// Returns the rows of those tables. Only what differs is copied, and it is compared again if the source `is_still`.
pub async fn copy_rest(link: &DatabaseLink<'_>, is_still: bool) -> anyhow::Result<u64> {
    let relations = &link.relations;
    let tables = Vec::from_iter(relations.iter().filter(|one| !one.stored.is_sequence && !one.is_published));
    let (rows, changed) = differing(link, &tables).await?;
    for table in &changed {
        copy_table(link, table).await?;
    }
    let still = if is_still { differing(link, &changed).await?.1 } else { Vec::new() };
    let names = Vec::from_iter(still.iter().map(|table| table.stored.name.clone()));
    ensure!(names.is_empty(), "the copy of {} differs from the source", some_of(&names));
    for sequences in
        Vec::from_iter(relations.iter().filter(|one| one.stored.is_sequence)).chunks(SEQUENCES_AT_ONCE)
    {
        copy_sequences(link, sequences).await?;
    }
    let changed = differing_objects(link).await?;
    if !changed.is_empty() {
        copy_objects(link, &changed).await?;
        ensure!(
            !is_still || differing_objects(link).await?.is_empty(),
            "the copy of the large objects differs from the source"
        );
    }
    Ok(rows)
}

async fn differing<'r>(
    link: &DatabaseLink<'_>,
    tables: &[&'r SourceRelation],
) -> anyhow::Result<(u64, Vec<&'r SourceRelation>)> {
    let mut rows = 0;
    let mut changed = Vec::new();
    for table in tables {
        let (wanted, found) = link.read_both(async |side| table.stored.sum(side, "").await).await?;
        rows += wanted.rows;
        changed.extend((wanted != found).then_some(*table));
    }
    Ok((rows, changed))
}

/// Feeds the source's `copy_to` into the copy's `copy_from`, in one transaction with `before` and `after`.
async fn transfer(
    link: &DatabaseLink<'_>,
    before: &str,
    copy_to: &str,
    copy_from: &str,
    after: &[String],
) -> anyhow::Result<()> {
    link.writer.run(&format!("BEGIN; SET LOCAL session_replication_role = replica; {before}")).await?;
    link.reading(async { link.writer.copy_in(copy_from, link.source.copy_out(copy_to).await?).await })
        .await?;
    for statements in after {
        link.writer.run(statements).await?;
    }
    link.writer.run("COMMIT").await
}

async fn copy_table(link: &DatabaseLink<'_>, table: &SourceRelation) -> anyhow::Result<()> {
    let name = &table.stored.name;
    let security = |word: &str| {
        table.forces_security.then(|| format!("ALTER TABLE ONLY {name} {word} ROW LEVEL SECURITY;"))
    };
    let verb = if table.is_referenced { "DELETE FROM" } else { "TRUNCATE" };
    let empty = format!("{} {verb} ONLY {name}", security("NO FORCE").unwrap_or_default());
    let copy_to = table.stored.copy_statement("TO STDOUT");
    let copy_from = table.stored.copy_statement("FROM STDIN");
    transfer(link, &empty, &copy_to, &copy_from, security("FORCE").as_slice()).await
}

async fn copy_sequences(link: &DatabaseLink<'_>, sequences: &[&SourceRelation]) -> anyhow::Result<()> {
    let read = Vec::from_iter(sequences.iter().map(|one| one.stored.sequence_query())).join(";");
    let states: Vec<SequenceState> = link.reading(link.source.rows(&read)).await?;
    ensure!(states.len() == sequences.len(), "a sequence cannot be read");
    let calls = sequences.iter().zip(states).map(|(one, (last_value, is_called))| {
        format!("pg_catalog.setval({}, '{last_value}', {is_called})", literal(&one.stored.name))
    });
    link.writer.run(&format!("SELECT {}", Vec::from_iter(calls).join(", "))).await
}

/// By OID, with the statements for its properties. `None` if only the copy has it.
async fn differing_objects(link: &DatabaseLink<'_>) -> anyhow::Result<BTreeMap<u32, Option<String>>> {
    let query = format!("{LARGE_OBJECT_PIECES}{LARGE_OBJECTS}");
    let (wanted, found) =
        link.read_both(async |side| side.rows::<(u32, String, String)>(&query).await).await?;
    let mut found =
        BTreeMap::from_iter(found.into_iter().map(|(oid, hash, properties)| (oid, (hash, properties))));
    let is_changed = |(oid, hash, properties): &(u32, String, String)| {
        found.remove(oid).is_none_or(|has| (&has.0, &has.1) != (hash, properties))
    };
    let changed = BTreeMap::from_iter(
        wanted.into_iter().filter(is_changed).map(|(oid, _, properties)| (oid, Some(properties))),
    );
    Ok(changed.into_iter().chain(found.into_keys().map(|oid| (oid, None))).collect())
}

async fn copy_objects(
    link: &DatabaseLink<'_>,
    changed: &BTreeMap<u32, Option<String>>,
) -> anyhow::Result<()> {
    let all = format!("'{{{}}}'::oid[]", Vec::from_iter(changed.keys().map(u32::to_string)).join(","));
    let query = format!(
        "WITH RECURSIVE pieces (object, place, data) AS (SELECT oid, 0::bigint, lo_get(oid, 0, 1048576) FROM pg_largeobject_metadata WHERE oid = ANY ({all}) \
         UNION ALL SELECT object, place + 1048576, lo_get(object, place + 1048576, 1048576) FROM pieces WHERE data <> '') TABLE pieces"
    );
    let before = format!(
        "CREATE TEMPORARY TABLE pieces (object oid, place bigint, data bytea) ON COMMIT DROP; \
         SELECT count(lo_unlink(oid)) FROM pg_largeobject_metadata WHERE oid = ANY ({all});"
    );
    let create = "SELECT count(lo_create(object)) FROM pg_temp.pieces WHERE place = 0; \
        SELECT count(lo_put(object, place, data)) FROM pg_temp.pieces WHERE data <> ''";
    let mut after = vec![create.to_owned()];
    after.extend(changed.values().flatten().cloned());
    transfer(link, &before, &format!("COPY ({query}) TO STDOUT"), "COPY pg_temp.pieces FROM STDIN", &after)
        .await
}
