-- The tables and sequences that belong to extensions. `contents` is a query for an `ExtensionTableContents`.
--
-- PostgreSQL does not record what an extension's script has made. But `xmin` tells which transaction wrote a row, and the
-- scripts ran in those that wrote the extension's own row or made functions and the like its members.
SELECT name, extname AS extension, condition IS NOT NULL AS is_dumped,
    has_table_privilege(c.oid, 'SELECT') AND has_schema_privilege(n.oid, 'USAGE') AND NOT row_security_active(c.oid) AS is_readable,
    -- A different xmin proves a later addition only if all other kinds of member date from CREATE EXTENSION.
    coalesce(member_transactions = ARRAY[e.xmin::text] AND NOT d.xmin = e.xmin, false) AS was_added,
    format(E'SELECT jsonb_build_object(''name'', %L, ''version'', %L, ''is_dumped'', %L::bool, ''is_from_script'', %L::bool, '
        '''rows'', count(*), ''sum'', coalesce(sum(hashtextextended(ROW(%s)::text COLLATE "C", 0)), 0)::text, '
        '''has_only_script_rows'', coalesce(bool_and(%s), true)) FROM (SELECT xmin, * FROM ONLY %s %s\n) selected',
        name, extversion, condition IS NOT NULL,
        d.xmin::text = ANY (script_transactions) AND coalesce(relowner = ANY (function_owners), true),
        (SELECT string_agg(quote_ident(attname), ', ' ORDER BY attname) FROM pg_attribute
            WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND (relkind, attname) <> ('S', 'log_cnt')),
        CASE relkind
            -- A sequence has no such history. It may have numbered the rows of its table, which is examined itself.
            WHEN 'S' THEN concat('NOT is_called', (
                SELECT format(' OR last_value = (SELECT count(*) FROM %s)', refobjid::regclass) FROM pg_depend
                WHERE (classid, objid, refclassid) = (c.tableoid, c.oid, c.tableoid) AND deptype IN ('a', 'i')))
            ELSE format('xmin::text = ANY (%L::text[])', script_transactions) END,
        c.oid::regclass, CASE WHEN relkind <> 'S' THEN condition END) AS contents
FROM pg_extension e
    CROSS JOIN LATERAL (
        SELECT array_agg(DISTINCT member.xmin::text) AS member_transactions,
            array_agg(DISTINCT proowner) FILTER (WHERE proowner IS NOT NULL) AS function_owners
        FROM pg_depend member LEFT JOIN pg_proc p ON (classid, objid) = (p.tableoid, p.oid)
        WHERE (refclassid, refobjid, deptype) = (e.tableoid, e.oid, 'e')
            AND classid NOT IN ('pg_class'::regclass, 'pg_type'::regclass)) members
    JOIN pg_depend d ON (d.refclassid, d.refobjid, d.deptype) = (e.tableoid, e.oid, 'e')
    JOIN pg_class c ON (d.classid, d.objid) = (c.tableoid, c.oid)
    JOIN pg_namespace n ON n.oid = relnamespace
    CROSS JOIN LATERAL (SELECT nspname || '.' || relname AS name, extcondition[array_position(extconfig, c.oid)] AS condition,
        array_append(member_transactions, e.xmin::text) AS script_transactions) facts
-- The jobs of pg_cron have a finding of their own.
WHERE relkind IN ('r', 'p', 'S') AND relpersistence <> 't' AND NOT (extname = 'pg_cron' AND nspname = 'cron')
