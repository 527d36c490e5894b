-- A row for each table, each sequence and the large objects: its OID, its name, its rows and a sum of their hashes.
SET DateStyle = ISO; SET IntervalStyle = postgres; SET TimeZone = 'UTC'; SET extra_float_digits = 3;
SET bytea_output = hex; SET row_security = off; SET quote_all_identifiers = off;
SELECT format('SELECT jsonb_build_array(%s, %L, count(*), coalesce(sum(hashtextextended(ROW(%s)::text COLLATE "C", 0)), 0)::text) FROM ONLY %s',
    c.oid, nspname || '.' || relname,
    -- A restore may order inherited columns otherwise.
    (SELECT string_agg(quote_ident(attname), ', ' ORDER BY attname) FROM pg_attribute
        WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND (relkind, attname) <> ('S', 'log_cnt')),
    c.oid::regclass)
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE relkind IN ('r', 'S') AND relpersistence <> 't' AND c.oid >= 16384 AND nspname <> 'information_schema'
    AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (c.tableoid, c.oid, 'e'))
\gexec
-- Each is read in pieces, up to its first empty one, since it may be larger than a value can be.
WITH RECURSIVE pieces (object, place, hash) AS (
    SELECT oid, 0::bigint, md5(lo_get(oid, 0, 1048576)) FROM pg_largeobject_metadata
    UNION ALL SELECT object, place + 1048576, md5(lo_get(object, place + 1048576, 1048576)) FROM pieces WHERE hash <> md5('')
)
SELECT jsonb_build_array(0, 'the large objects', count(*) FILTER (WHERE place = 0),
    coalesce(sum(hashtextextended(concat_ws(' ', object, place, hash) COLLATE "C", 0)), 0)::text) FROM pieces;
