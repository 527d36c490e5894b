DO $do$
DECLARE
    -- These differ between a row and what is wanted of it.
    ages CONSTANT text[] := '{datfrozenxid,datminmxid}';
    wanted pg_database[] := ARRAY(
        SELECT jsonb_populate_record(template, jsonb_build_object(
            'datistemplate', false, 'datallowconn', true, 'datacl', NULL,
            'datfrozenxid', pg_snapshot_xmin(pg_current_snapshot())::xid,
            'datminmxid', (SELECT next_multixact_id FROM pg_control_checkpoint()),
            'datdba', (SELECT oid FROM pg_roles WHERE rolname IN (listed ->> 'owner', current_setting('quorate.admin'))
                       ORDER BY rolname = current_setting('quorate.admin') LIMIT 1)) || listed)
        FROM pg_database template, jsonb_array_elements(current_setting('quorate.rows')::jsonb) listed
        WHERE template.datname = 'template0');
    touched oid[] := ARRAY(
        SELECT oid FROM pg_database d WHERE oid >= {first_oid} AND (datacl IS NOT NULL
            OR EXISTS (SELECT FROM pg_db_role_setting WHERE setdatabase = d.oid)
            OR shobj_description(oid, 'pg_database') IS NOT NULL));
BEGIN
    IF touched <> '{}' THEN
        PERFORM set_config('quorate.touched', string_agg(datname, ', '), false) FROM pg_database WHERE oid = ANY (touched);
        DELETE FROM pg_db_role_setting WHERE setdatabase = ANY (touched);
        DELETE FROM pg_shdepend WHERE classid = 'pg_database'::regclass AND objid = ANY (touched);
        DELETE FROM pg_shdescription WHERE classoid = 'pg_database'::regclass AND objoid = ANY (touched);
    END IF;
    DELETE FROM pg_database d WHERE oid >= {first_oid} AND (
        greatest(age(datfrozenxid), mxid_age(datminmxid)) > 10000000
        OR to_jsonb(d) - ages NOT IN (SELECT to_jsonb(w) - ages FROM unnest(wanted) w));
    INSERT INTO pg_database SELECT * FROM unnest(wanted) w WHERE w.oid NOT IN (SELECT oid FROM pg_database);
END
$do$
