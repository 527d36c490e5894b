-- The tables and sequences. Each row has the fields of a `StoredRelation`.
SELECT c.oid::bigint, c.oid::regclass::text AS name, relkind = 'S' AS is_sequence, relowner AS owner, relforcerowsecurity AS forces_security,
    nspname || '.' || relname AS label, getdatabaseencoding() AS encoding,
    stored_columns, EXISTS (SELECT FROM pg_constraint WHERE confrelid = c.oid) AS is_referenced,
    -- Publishing a table without a replica identity would make its updates fail.
    relkind = 'r' AND relpersistence = 'p' AND CASE relreplident WHEN 'f' THEN is_comparable ELSE EXISTS (
        SELECT FROM pg_index WHERE indrelid = c.oid AND indimmediate AND indisvalid AND NOT indkey::int2[] && generated
            AND CASE relreplident WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident END) END AS has_key
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace, LATERAL (
    -- A restore may order inherited columns otherwise.
    SELECT string_agg(quote_ident(attname), ', ' ORDER BY attname) FILTER (WHERE attgenerated = '') AS stored_columns,
        coalesce(array_agg(attnum) FILTER (WHERE attgenerated <> ''), '{}') AS generated,
        coalesce(bool_and(attgenerated = '' AND atttypid::regtype::text !~ '^(json|jsonpath|xml|point|line|lseg|box|path|polygon|circle)\M'), false)
            AS is_comparable
    FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND (relkind, attname) <> ('S', 'log_cnt')) columns
WHERE relkind IN ('r', 'S') AND relpersistence <> 't' AND c.oid >= 16384 AND nspname <> 'information_schema'
    AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (c.tableoid, c.oid, 'e'))
