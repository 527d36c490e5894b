-- The tables and sequences that belong to extensions. Each row is an `ExtensionTable`. `untrusted_callers` comes before it.
--
-- PostgreSQL does not record what an extension's script has made. But `xmin` tells which transaction wrote a row, and the
-- scripts ran in those that wrote the extension's own row or made functions and the like its members.
-- `members` is materialized because the planner would otherwise compute it again for each member.
WITH members AS MATERIALIZED (
    SELECT refobjid AS extension_oid, array_agg(DISTINCT member.xmin::text) AS member_transactions,
        array_agg(DISTINCT proowner) FILTER (WHERE proowner IS NOT NULL) AS function_owners
    FROM pg_depend member LEFT JOIN pg_proc p ON (classid, objid) = (p.tableoid, p.oid)
    WHERE (refclassid, deptype) = ('pg_extension'::regclass, 'e') AND classid NOT IN ('pg_class'::regclass, 'pg_type'::regclass)
    GROUP BY refobjid)
SELECT c.oid::bigint, c.oid::regclass::text AS name, nspname || '.' || relname AS label, getdatabaseencoding() AS encoding,
    relkind = 'S' AS is_sequence, relkind = 'p' AS is_partitioned, extname AS extension, extversion AS version,
    condition IS NOT NULL OR extname = 'pgmq' AND NOT has_partitioned_tables OR relkind = 'S' AND EXISTS (
        SELECT FROM pg_depend numbering WHERE (numbering.classid, numbering.objid, numbering.refclassid) = (c.tableoid, c.oid, c.tableoid)
            AND numbering.deptype IN ('a', 'i') AND numbering.refobjid = ANY (extconfig)) AS is_carried,
    condition IS NOT NULL AS is_dumped, CASE WHEN relkind = 'r' THEN coalesce(condition, '') ELSE '' END AS filter,
    has_table_privilege(c.oid, 'SELECT') AND has_schema_privilege(n.oid, 'USAGE') AND NOT row_security_active(c.oid) AS is_readable,
    -- A different xmin proves a later addition only if all other kinds of member date from CREATE EXTENSION.
    coalesce(member_transactions = ARRAY[e.xmin::text] AND NOT d.xmin = e.xmin, false) AS was_added,
    script_transactions::text, rolsuper AS is_of_superuser,
    d.xmin::text = ANY (script_transactions) AND coalesce(relowner = ANY (function_owners), true) AS is_from_script,
    (SELECT string_agg(quote_ident(attname), ', ' ORDER BY attname) FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0
        AND NOT attisdropped AND attgenerated = '' AND (relkind, attname) <> ('S', 'log_cnt')) AS stored_columns,
    ARRAY(SELECT t.oid::regclass::text FROM pg_depend numbering JOIN pg_class t
            ON t.oid = ANY (numbering.refobjid || ARRAY(SELECT relid::oid FROM pg_partition_tree(numbering.refobjid)))
        WHERE (numbering.classid, numbering.objid, numbering.refclassid) = (c.tableoid, c.oid, c.tableoid)
            AND numbering.deptype IN ('a', 'i') AND c.relkind = 'S' AND t.relkind = 'r') AS numbered_tables,
    relhassubclass AND NOT rolsuper OR EXISTS (
        (SELECT c.tableoid, indexrelid FROM pg_index WHERE indrelid = c.oid
            UNION SELECT s.tableoid, s.oid FROM pg_statistic_ext s WHERE stxrelid = c.oid)
        INTERSECT TABLE untrusted_callers) AS has_untrusted_code
FROM pg_extension e
    LEFT JOIN members ON extension_oid = e.oid
    JOIN pg_depend d ON (d.refclassid, d.refobjid, d.deptype) = (e.tableoid, e.oid, 'e')
    JOIN pg_class c ON (d.classid, d.objid) = (c.tableoid, c.oid)
    JOIN pg_namespace n ON n.oid = relnamespace
    JOIN pg_roles r ON r.oid = relowner
    CROSS JOIN LATERAL (SELECT extcondition[array_position(extconfig, c.oid)] AS condition,
        EXISTS (SELECT FROM pg_depend member JOIN pg_partitioned_table ON (classid, objid) = (c.tableoid, partrelid)
            WHERE (refclassid, refobjid, deptype) = (e.tableoid, e.oid, 'e')) AS has_partitioned_tables,
        array_append(member_transactions, e.xmin::text) AS script_transactions) facts
-- The jobs of pg_cron have a finding of their own.
WHERE relkind IN ('r', 'p', 'S') AND relpersistence <> 't' AND NOT (extname = 'pg_cron' AND nspname = 'cron')
