//! Reads the database objects through which a statement could affect its session.
//!
//! The queries filter on the server: an expression matters only if it calls a user-defined function or a
//! built-in one with effects.

use super::queries::{GateQueryError, connect};
use crate::sql::{AccessKind, Catalog, CatalogObject, Definitions, Effects, FunctionSource};
use std::path::Path;
use std::time::Duration;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Error};

/// User-defined functions; 16384 is `FirstNormalObjectId`. Of the daemon's, only one can change the session. The others
/// in PL/pgSQL count as a plain write, which their dynamic SQL would not show.
const FUNCTIONS: &str = "SELECT p.oid, p.proname::text, l.lanname::text, p.provolatile = 'v', \
        CASE WHEN is_daemons THEN 'BEGIN DELETE FROM pg_authid; END' WHEN l.lanname IN ('sql', 'plpgsql') THEN p.prosrc END, \
        p.prosqlbody::text, p.proargdefaults::text, \
        p.proname = 'quorate_roles' \
            OR l.lanname NOT IN ('sql', 'plpgsql') AND p.prosrc ~* '(alter|drop)[[:space:]]+(role|user)' \
    FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang, \
        LATERAL (SELECT p.pronamespace = 'information_schema'::regnamespace AND p.proname <> 'quorate_extension') d (is_daemons) \
    WHERE p.oid >= 16384 AND (NOT is_daemons OR l.lanname = 'plpgsql')";

/// The `to_xml` functions are stable, but run a query or read a relation given as an argument.
const BUILT_IN: &str = "SELECT oid, proname::text FROM pg_proc \
    WHERE oid < 16384 AND (provolatile = 'v' OR proname LIKE '%to_xml%')";

const AGGREGATES: &str = "SELECT aggfnoid::oid, f FROM pg_aggregate CROSS JOIN LATERAL unnest(ARRAY[aggtransfn, aggfinalfn, \
        aggcombinefn, aggserialfn, aggdeserialfn, aggmtransfn, aggminvtransfn, aggmfinalfn]::oid[]) f \
    WHERE aggfnoid >= 16384 AND f >= 16384";

/// Functions that run without being named. C functions are assumed to only implement their type.
const IMPLICIT: &str = "SELECT p.oid FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang \
    WHERE (p.oid < 16384 OR l.lanname NOT IN ('c', 'internal')) AND p.oid IN ( \
        SELECT oprcode FROM pg_operator WHERE oid >= 16384 UNION ALL SELECT castfunc FROM pg_cast WHERE oid >= 16384 \
        UNION ALL SELECT amproc FROM pg_amproc WHERE oid >= 16384 \
        UNION ALL SELECT rngcanonical FROM pg_range UNION ALL SELECT rngsubdiff FROM pg_range \
        UNION ALL SELECT conproc FROM pg_conversion UNION ALL SELECT unnest(ARRAY[typinput, typoutput, typreceive, \
            typsend, typmodin, typmodout]::oid[]) FROM pg_type WHERE typtype = 'b' AND typinput >= 16384)";

const EVENT_TRIGGERS: &str = "SELECT evtfoid FROM pg_event_trigger WHERE evtenabled <> 'D'";

/// 4: INSERT; 8, 16 and 32: DELETE, UPDATE and TRUNCATE. An UPDATE may move a row to another partition.
const TRIGGERS: &str = "SELECT tgrelid, tgfoid, tgtype & 4 <> 0, tgtype & 56 <> 0 OR relispartition, tgqual::text \
    FROM pg_trigger JOIN pg_class c ON c.oid = tgrelid WHERE tgfoid >= 16384 AND tgenabled <> 'D'";

/// System relations come first, because views may refer to them.
const RULES: &str = "SELECT ev_class, relkind = 'v' AND rulename = '_RETURN', ev_action::text, ev_qual::text \
    FROM pg_rewrite JOIN pg_class c ON c.oid = ev_class \
    WHERE ev_class >= 16384 OR ev_class = 'pg_settings'::regclass AND ev_type <> '1' \
    ORDER BY ev_class";

const POLICIES: &str = "SELECT polrelid, polqual::text, polwithcheck::text \
    FROM pg_policy JOIN pg_class c ON c.oid = polrelid WHERE relrowsecurity";

/// Tables with identity columns, to which their sequences belong.
const IDENTITIES: &str = "SELECT refobjid FROM pg_depend WHERE classid = 'pg_class'::regclass AND objsubid = 0 \
    AND refclassid = 'pg_class'::regclass AND refobjsubid > 0 AND deptype = 'i'";

/// Defaults and generated columns that call a function. Most are one harmless call, recognised by a short
/// tree. Fetching the others is cheaper than pattern matching.
const DEFAULTS: &str = "SELECT adrelid, tree FROM (SELECT adrelid, adbin::text AS tree FROM pg_attrdef OFFSET 0) x \
    WHERE strpos(tree, 'FUNCEXPR') > 0 AND (octet_length(tree) >= 300 OR NOT starts_with(tree, '{FUNCEXPR :funcid ') \
        OR split_part(tree, ' ', 3) = ANY ($1))";

/// Expressions of checks, indexes, partition keys and statistics. Built-in operators have no effects.
const EXPRESSIONS: &str = "SELECT oid, tree FROM ( \
        SELECT conrelid AS oid, conbin::text AS tree FROM pg_constraint WHERE contype = 'c' AND conrelid <> 0 \
        UNION ALL SELECT indrelid, concat(indexprs::text, indpred::text) FROM pg_index \
            WHERE indexprs IS NOT NULL OR indpred IS NOT NULL \
        UNION ALL SELECT partrelid, partexprs::text FROM pg_partitioned_table WHERE partexprs IS NOT NULL \
        UNION ALL SELECT stxrelid, stxexprs::text FROM pg_statistic_ext WHERE stxexprs IS NOT NULL OFFSET 0) x \
    WHERE strpos(tree, 'FUNCEXPR') > 0";

/// Table objects that reach user-defined functions through operators. `pg_depend` omits built-in functions.
const DEPENDENTS: &str = "SELECT coalesce(adrelid, conrelid, indrelid, stxrelid, objid), refobjid FROM pg_depend \
    LEFT JOIN pg_attrdef a ON classid = 'pg_attrdef'::regclass AND a.oid = objid \
    LEFT JOIN pg_constraint c ON classid = 'pg_constraint'::regclass AND c.oid = objid \
    LEFT JOIN pg_index i ON classid = 'pg_class'::regclass AND indexrelid = objid \
    LEFT JOIN pg_statistic_ext s ON classid = 'pg_statistic_ext'::regclass AND s.oid = objid \
    WHERE refclassid = 'pg_proc'::regclass AND refobjid >= 16384 AND classid IN ('pg_attrdef'::regclass, \
        'pg_constraint'::regclass, 'pg_class'::regclass, 'pg_statistic_ext'::regclass)";

const DOMAINS: &str = "SELECT conbin::text FROM pg_constraint WHERE contypid > 0 \
    UNION ALL SELECT typdefaultbin::text FROM pg_type WHERE typtype = 'd' AND typdefaultbin IS NOT NULL";

/// Partitions and children, as two lists of the same length.
const CHILDREN: &str = "SELECT array_agg(inhparent), array_agg(inhrelid) FROM pg_inherits";

/// Foreign keys by which a DELETE or UPDATE changes other tables, and those to tables that notice a TRUNCATE.
const CASCADES: &str = "SELECT array_agg(confrelid), array_agg(conrelid), array_agg(confdeltype = 'd' OR confupdtype = 'd') \
    FROM pg_constraint WHERE contype = 'f' AND (confdeltype IN ('c', 'n', 'd') OR confupdtype IN ('c', 'n', 'd') \
        OR conrelid IN (SELECT tgrelid FROM pg_trigger WHERE tgfoid >= 16384 AND tgtype & 32 <> 0))";

const NAMES: &str = "SELECT oid, relname::text FROM pg_class WHERE oid = ANY ($1)";

/// Changed rows in these catalogs, according to the server's statistics.
const COUNTED: &str = "SELECT coalesce(sum(pg_stat_get_tuples_inserted(c) + pg_stat_get_tuples_updated(c) \
        + pg_stat_get_tuples_deleted(c)), 0)::int8 \
    FROM unnest('{pg_proc,pg_trigger,pg_rewrite,pg_policy,pg_attrdef,pg_constraint,pg_inherits,pg_operator,pg_cast, \
        pg_aggregate,pg_event_trigger}'::regclass[]) c";

const DEADLINE: Duration = Duration::from_secs(60);

pub(super) type ReadResult = Result<(i64, Option<Definitions>), GateQueryError>;

/// Returns the current change count, and the definitions if it differs from `counted`.
pub(super) async fn read_if_changed(socket: &Path, name: &str, counted: Option<i64>) -> ReadResult {
    let looking = async {
        let line = connect(0, socket, name).await?;
        let now: i64 = line.client.query_typed_one(COUNTED, &[]).await?.try_get(0)?;
        let definitions = if counted == Some(now) { None } else { Some(read(&line.client).await?) };
        Ok((now, definitions))
    };
    tokio::time::timeout(DEADLINE, looking).await.unwrap_or_else(|_| Err(GateQueryError::late()))
}

/// The catalog of the database of that name, as it is now.
pub async fn read_catalog(socket: &Path, name: &str) -> Result<Catalog, GateQueryError> {
    let (_, definitions) = read_if_changed(socket, name, None).await?;
    Ok(definitions.unwrap_or_default().catalog())
}

fn expression(all: &mut Definitions, of: CatalogObject, whens: &[AccessKind], tree: Option<&str>) {
    if let Some(tree) = tree {
        whens.iter().for_each(|when| all.expression(of, *when, tree));
    }
}

async fn read(client: &Client) -> Result<Definitions, Error> {
    let mut all = Definitions::default();
    // Both slow down catalog queries.
    client.batch_execute("SET jit = off; SET max_parallel_workers_per_gather = 0").await?;
    let mut effective = Vec::new();
    for row in client.query_typed(BUILT_IN, &[]).await? {
        let (oid, name) = (row.try_get(0)?, row.try_get(1)?);
        if all.built_in(oid, name) {
            effective.push(oid.to_string());
        }
    }
    read_functions(client, &mut all).await?;
    read_tables(client, &mut all).await?;
    for row in client.query_typed(DEFAULTS, &[(&effective, Type::TEXT_ARRAY)]).await? {
        all.column(row.try_get(0)?, row.try_get(1)?);
    }
    read_relatives(client, &mut all).await?;
    let relations = all.relations();
    if !relations.is_empty() {
        for row in client.query_typed(NAMES, &[(&relations, Type::OID_ARRAY)]).await? {
            all.name(CatalogObject::Relation(row.try_get(0)?), row.try_get(1)?);
        }
    }
    Ok(all)
}

async fn read_tables(client: &Client, all: &mut Definitions) -> Result<(), Error> {
    let writes = [AccessKind::Inserts, AccessKind::Updates];
    for row in client.query_typed(TRIGGERS, &[]).await? {
        let (relation, function) =
            (CatalogObject::Relation(row.try_get(0)?), CatalogObject::Function(row.try_get(1)?));
        for (when, column) in [(AccessKind::Inserts, 2), (AccessKind::Updates, 3)] {
            if row.try_get(column)? {
                all.add_dependency((relation, when), (function, AccessKind::Any));
                expression(all, relation, &[when], row.try_get(4)?);
            }
        }
    }
    for row in client.query_typed(RULES, &[]).await? {
        let oid = row.try_get(0)?;
        match row.try_get(2)? {
            Some(tree) if row.try_get(1)? => all.view(oid, tree),
            // A materialized view's rule runs on REFRESH.
            tree => {
                expression(all, CatalogObject::Relation(oid), &writes, tree);
                expression(all, CatalogObject::Relation(oid), &writes, row.try_get(3)?);
            }
        }
    }
    for row in client.query_typed(POLICIES, &[]).await? {
        let relation = CatalogObject::Relation(row.try_get(0)?);
        expression(all, relation, &[AccessKind::Any], row.try_get(1)?);
        expression(all, relation, &writes, row.try_get(2)?);
    }
    for row in client.query_typed(IDENTITIES, &[]).await? {
        all.add_effects(CatalogObject::Relation(row.try_get(0)?), AccessKind::Inserts, Effects::SEQUENCE);
    }
    for row in client.query_typed(EXPRESSIONS, &[]).await? {
        expression(all, CatalogObject::Relation(row.try_get(0)?), &writes, row.try_get(1)?);
    }
    for row in client.query_typed(DEPENDENTS, &[]).await? {
        let function = (CatalogObject::Function(row.try_get(1)?), AccessKind::Any);
        match row.try_get(0)? {
            // A domain's constraint.
            0 => all.add_dependency((CatalogObject::Implicit, AccessKind::Any), function),
            relation => writes
                .iter()
                .for_each(|when| all.add_dependency((CatalogObject::Relation(relation), *when), function)),
        }
    }
    for row in client.query_typed(DOMAINS, &[]).await? {
        expression(all, CatalogObject::Implicit, &[AccessKind::Any], row.try_get(0)?);
    }
    Ok(())
}

async fn read_functions(client: &Client, all: &mut Definitions) -> Result<(), Error> {
    for row in client.query_typed(FUNCTIONS, &[]).await? {
        let (oid, volatile) = (row.try_get(0)?, row.try_get(3)?);
        let source = row.try_get::<_, Option<&str>>(4)?.unwrap_or_default();
        let source = match row.try_get(2)? {
            "sql" => FunctionSource::Sql(source),
            "plpgsql" => FunctionSource::PlPgSql(source),
            "c" | "internal" => FunctionSource::Compiled { volatile },
            _ => FunctionSource::Other,
        };
        all.function(oid, row.try_get(1)?, source);
        if row.try_get(7)? {
            all.revoking_function(oid);
        }
        for column in [5, 6] {
            expression(all, CatalogObject::Function(oid), &[AccessKind::Any], row.try_get(column)?);
        }
    }
    for row in client.query_typed(AGGREGATES, &[]).await? {
        let (aggregate, function) =
            (CatalogObject::Function(row.try_get(0)?), CatalogObject::Function(row.try_get(1)?));
        all.add_dependency((aggregate, AccessKind::Any), (function, AccessKind::Any));
    }
    for (sql, object) in [(IMPLICIT, CatalogObject::Implicit), (EVENT_TRIGGERS, CatalogObject::Definition)] {
        for row in client.query_typed(sql, &[]).await? {
            all.add_dependency(
                (object, AccessKind::Any),
                (CatalogObject::Function(row.try_get(0)?), AccessKind::Any),
            );
        }
    }
    Ok(())
}

/// Partitions, child tables and foreign key actions.
async fn read_relatives(client: &Client, all: &mut Definitions) -> Result<(), Error> {
    let children = client.query_typed_one(CHILDREN, &[]).await?;
    let lists: (Option<Vec<u32>>, Option<Vec<u32>>) = (children.try_get(0)?, children.try_get(1)?);
    for (parent, child) in lists.0.iter().flatten().zip(lists.1.iter().flatten()) {
        for when in [AccessKind::Inserts, AccessKind::Updates] {
            all.add_dependency(
                (CatalogObject::Relation(*parent), when),
                (CatalogObject::Relation(*child), when),
            );
        }
    }
    let cascades = client.query_typed_one(CASCADES, &[]).await?;
    let lists: (Option<Vec<u32>>, Option<Vec<u32>>) = (cascades.try_get(0)?, cascades.try_get(1)?);
    let defaults: Option<Vec<bool>> = cascades.try_get(2)?;
    let lists = lists.0.iter().flatten().zip(lists.1.iter().flatten()).zip(defaults.iter().flatten());
    for ((parent, child), defaults) in lists {
        let (from, to) =
            ((CatalogObject::Relation(*parent), AccessKind::Updates), CatalogObject::Relation(*child));
        all.add_dependency(from, (to, AccessKind::Updates));
        if *defaults {
            all.add_dependency(from, (to, AccessKind::Inserts));
        }
    }
    Ok(())
}
