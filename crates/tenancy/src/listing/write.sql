DO $do$
DECLARE
    wanted jsonb;
    listed pg_database;
    grants aclitem[];
BEGIN
    FOR wanted IN
        SELECT one FROM jsonb_array_elements(current_setting('quorate.rows')::jsonb) one
        WHERE one ->> 'datname' NOT IN (SELECT datname FROM pg_database)
    LOOP
        listed := (
            SELECT jsonb_populate_record(template, jsonb_build_object(
                'datistemplate', false, 'datacl', NULL, 'datfrozenxid', pg_snapshot_xmin(pg_current_snapshot())::xid,
                'datminmxid', (SELECT next_multixact_id FROM pg_control_checkpoint())) || wanted)
            FROM pg_database template WHERE template.datname = 'template0');
        grants := ARRAY(
            SELECT format('%s=%s/"%s"',
                (SELECT '"' || replace(rolname, '"', '""') || '"' FROM pg_roles WHERE oid = key::oid), value,
                replace(pg_get_userbyid(listed.datdba), '"', '""'))::aclitem
            FROM jsonb_each_text(wanted #> '{properties,grants}') ORDER BY key::oid);
        IF wanted ? 'properties' AND grants <> acldefault('d', listed.datdba) THEN
            listed.datacl := grants;
        END IF;
        INSERT INTO pg_database SELECT listed.*;
        INSERT INTO pg_db_role_setting SELECT listed.oid, key::oid, ARRAY(SELECT jsonb_array_elements_text(value))
            FROM jsonb_each(wanted #> '{properties,settings}');
        INSERT INTO pg_shdescription SELECT listed.oid, 'pg_database'::regclass, comment
            FROM (VALUES (wanted #>> '{properties,comment}')) given (comment) WHERE comment IS NOT NULL;
        INSERT INTO pg_shseclabel
            SELECT d.oid, d.tableoid, 'quorate', jsonb_build_object('wanted', wanted, 'written', {row_state})
            FROM pg_database d WHERE d.oid = listed.oid;
    END LOOP;
END $do$
