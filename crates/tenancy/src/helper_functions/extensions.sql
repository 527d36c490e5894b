-- An extension's script runs as the superuser, and could be led to call a tenant's function or operator. So each schema
-- in its search path is replaced by a stand-in of the same name, which has only the superuser's objects and which no other
-- session can see. The objects are moved back afterwards.
CREATE OR REPLACE FUNCTION {extension_function}(
    creates bool, extension name, place name, version text, cascades bool, caller name
) RETURNS void LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET session_replication_role = replica AS $function$
-- {edition}
DECLARE
    earlier oid[] := ARRAY(SELECT oid FROM pg_extension);
    -- The caller can name another role, but only gives the extension away to one that could have created it.
    owner oid := (SELECT oid FROM pg_roles
        WHERE rolname = caller AND has_function_privilege(oid, '{extension_function}'::regproc, 'EXECUTE'));
    fixed name := (SELECT schema FROM pg_available_extension_versions WHERE name = extension AND schema IS NOT NULL LIMIT 1);
    tenants oid := (SELECT oid FROM pg_namespace WHERE nspname = coalesce(fixed, place));
    -- Its schema is one that no tenant has written to.
    is_direct bool := fixed IS NOT NULL AND (fixed = 'pg_catalog' OR tenants IS NULL);
    cubes oid := (SELECT extnamespace FROM pg_extension WHERE extname = 'cube' AND extension = 'earthdistance');
    -- The extension and those that it requires, whose schemas are in the search path too.
    involved name[] := ARRAY(
        WITH RECURSIVE versions AS MATERIALIZED (SELECT name, requires FROM pg_available_extension_versions),
        needed (name) AS (SELECT extension COLLATE "C" UNION SELECT unnest(requires) FROM versions JOIN needed USING (name))
        SELECT name FROM needed);
    -- A script that sets its own search path usually names public.
    searched name[] := ARRAY['public', CASE WHEN creates THEN coalesce(fixed, place) END];
    originals pg_namespace[];
    original pg_namespace;
    stand_in oid;
    -- The schemas that no tenant can write to while a script runs.
    safe oid[] := ARRAY['pg_catalog'::regnamespace];
    one record;
BEGIN
    PERFORM information_schema.quorate_check_collation(extension);
    place := coalesce(fixed, place);
    IF (extension = ANY ('{{offered}}') AND owner IS NOT NULL) IS NOT TRUE THEN
        RAISE insufficient_privilege USING MESSAGE = format('permission denied for extension "%s"', extension);
    ELSIF version <> (SELECT default_version FROM pg_available_extensions WHERE name = extension) THEN
        RAISE feature_not_supported USING MESSAGE = format('only the default version of "%s" is offered', extension),
            HINT = 'Leave the version out.';
    ELSIF creates IS NOT TRUE THEN
        IF extension NOT IN ('pg_stat_statements', 'vector') THEN
            RAISE insufficient_privilege USING MESSAGE = format('permission denied to update extension "%s"', extension),
                HINT = 'An operator can do it in a session from GRANT SUPERUSER.';
        END IF;
    ELSIF is_direct THEN
        NULL;
    ELSIF tenants IS NULL THEN
        RAISE invalid_schema_name USING MESSAGE =
            coalesce('schema "' || place || '" does not exist', 'no schema has been selected to create in');
    ELSIF place ~ '^pg_' OR place = 'information_schema' THEN
        RAISE insufficient_privilege USING MESSAGE = format('permission denied for schema %s', place);
    ELSIF cubes <> tenants THEN
        RAISE feature_not_supported USING MESSAGE = 'extension "earthdistance" must be in the schema of "cube"';
    ELSIF cubes IS NOT NULL AND EXISTS (
        SELECT FROM pg_depend JOIN pg_extension e ON e.oid = refobjid, pg_roles r
        WHERE deptype = 'e' AND extname = 'cube' AND NOT rolsuper AND (classid, objid, r.oid) IN (
            SELECT tableoid, oid, proowner FROM pg_proc
            UNION ALL SELECT tableoid, oid, oprowner FROM pg_operator
            UNION ALL SELECT tableoid, oid, typowner FROM pg_type))
    THEN
        RAISE insufficient_privilege USING MESSAGE = 'extension "cube" has been changed';
    END IF;

    -- PostgreSQL would create these schemas, but would also take one that a tenant has created meanwhile.
    FOR one IN SELECT DISTINCT schema FROM pg_available_extension_versions WHERE name = ANY (involved) AND schema IS NOT NULL LOOP
        searched := searched || one.schema;
        CONTINUE WHEN EXISTS (SELECT FROM pg_namespace WHERE nspname = one.schema);
        EXECUTE format('CREATE SCHEMA %I', one.schema);
    END LOOP;
    originals := ARRAY(SELECT n FROM pg_namespace n WHERE nspname <> 'pg_catalog' AND (nspname = ANY (searched)
        OR oid IN (SELECT extnamespace FROM pg_extension WHERE extname = ANY (involved))));
    FOREACH original IN ARRAY originals LOOP
        EXECUTE format('ALTER SCHEMA %1$I RENAME TO "quorate aside %2$s"; CREATE SCHEMA %1$I', original.nspname, original.oid);
        stand_in := quote_ident(original.nspname)::regnamespace;
        safe := safe || stand_in;
        UPDATE pg_extension SET extnamespace = stand_in WHERE extnamespace = original.oid AND extname = ANY (involved);
        CONTINUE WHEN NOT FOUND;
        FOR one IN SELECT attrelid::regclass AS catalog, a.attname, owners.attname AS owner_column
            FROM pg_attribute a JOIN pg_attribute owners USING (attrelid) JOIN pg_class c ON c.oid = attrelid
            WHERE c.relnamespace = 'pg_catalog'::regnamespace AND c.relkind = 'r'
                AND a.attname LIKE '%namespace' AND owners.attname LIKE '%owner'
        LOOP
            EXECUTE format('UPDATE %s SET %2$I = $1 WHERE %2$I = $2 AND %3$I = current_user::regrole',
                one.catalog, one.attname, one.owner_column) USING stand_in, original.oid;
        END LOOP;
    END LOOP;
    IF EXISTS (SELECT FROM unnest(searched[2:]) name
            WHERE name IS NOT NULL AND (to_regnamespace(quote_ident(name)) = ANY (safe)) IS NOT TRUE) THEN
        RAISE serialization_failure USING MESSAGE = 'the extension''s schema was changed during this transaction';
    END IF;
    -- Required extensions are created one by one, because CASCADE would also take one that a tenant has created meanwhile.
    FOR one IN
        WITH RECURSIVE versions AS MATERIALIZED (SELECT v.name, requires, schema
            FROM pg_available_extension_versions v JOIN pg_available_extensions e ON (e.name, default_version) = (v.name, v.version)),
        needed (name, depth) AS (SELECT extension COLLATE "C", 0
            UNION SELECT unnest(requires), depth + 1 FROM versions JOIN needed USING (name) WHERE depth < 16)
        SELECT name, schema FROM needed LEFT JOIN versions USING (name)
        WHERE creates AND depth > 0 AND NOT EXISTS (SELECT FROM pg_extension WHERE extname = name AND extnamespace = ANY (safe))
        GROUP BY name, schema ORDER BY max(depth) DESC, name
    LOOP
        BEGIN
            EXECUTE format('CREATE EXTENSION %I SCHEMA %I', one.name, coalesce(one.schema, place));
        EXCEPTION WHEN duplicate_object OR unique_violation THEN
            RAISE serialization_failure USING MESSAGE = 'a required extension was created during this transaction';
        END;
        IF is_direct OR cascades IS NOT TRUE THEN
            RAISE undefined_object USING MESSAGE = format('required extension "%s" is not installed', one.name),
                HINT = 'Create it first.';
        END IF;
        RAISE NOTICE 'installing required extension "%"', one.name;
    END LOOP;
    EXECUTE format(CASE WHEN creates THEN 'CREATE EXTENSION %I SCHEMA %I' ELSE 'ALTER EXTENSION %I UPDATE' END, extension, place);
    FOREACH original IN ARRAY originals LOOP
        stand_in := quote_ident(original.nspname)::regnamespace;
        FOR one IN SELECT attrelid::regclass AS catalog, attname FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
            WHERE c.relnamespace = 'pg_catalog'::regnamespace AND c.relkind = 'r' AND attname LIKE '%namespace'
        LOOP
            EXECUTE format('UPDATE %s SET %2$I = $1 WHERE %2$I = $2', one.catalog, one.attname) USING original.oid, stand_in;
        END LOOP;
        UPDATE pg_depend SET refobjid = original.oid WHERE (refclassid, refobjid) = ('pg_namespace'::regclass, stand_in);
        EXECUTE format('DROP SCHEMA %1$I; ALTER SCHEMA "quorate aside %2$s" RENAME TO %1$I', original.nspname, original.oid);
    END LOOP;
    IF creates IS NOT TRUE THEN
        RETURN;
    END IF;

    -- As with a trusted extension, the caller owns it but not its objects. pg_cron writes its tables as its owner, and
    -- whoever may write them can run jobs as the superuser.
    FOR one IN UPDATE pg_extension SET extowner = owner WHERE oid <> ALL (earlier) AND extname <> 'pg_cron'
        RETURNING oid, extconfig
    LOOP
        INSERT INTO pg_shdepend SELECT oid, 'pg_extension'::regclass, one.oid, 0, 'pg_authid'::regclass, owner, 'o'
            FROM pg_database WHERE datname = current_database();
        -- A restore fills these tables. Those of other extensions may tell the superuser what to run.
        IF one.extconfig <> '{}' AND extension = 'postgis' THEN
            EXECUTE format('GRANT SELECT, INSERT, UPDATE, DELETE ON %s TO %I',
                array_to_string(one.extconfig::regclass[], ', '), caller);
        END IF;
    END LOOP;
    FOR one IN
        SELECT CASE type WHEN 'function' THEN 'EXECUTE' ELSE 'USAGE' END AS privilege, replace(type, '-', ' ') AS type, identity
        FROM pg_depend d JOIN pg_extension e ON (refclassid, refobjid) = ('pg_extension'::regclass, e.oid),
            pg_identify_object(classid, objid, 0)
        WHERE deptype = 'e' AND e.oid <> ALL (earlier)
            AND (type IN ('schema', 'foreign-data wrapper') OR type = 'function' AND extension = 'amcheck')
    LOOP
        EXECUTE format('GRANT %s ON %s %s TO %I WITH GRANT OPTION', one.privilege, one.type, one.identity, caller);
    END LOOP;
    IF extension = 'pg_cron' THEN
        -- Its scheduler queries this database as the superuser.
        ALTER ROLE CURRENT_USER SET search_path = pg_catalog;
    END IF;
    IF extension = 'pg_stat_statements' THEN
        EXECUTE (SELECT format('GRANT EXECUTE ON FUNCTION %s TO %I', oid::regprocedure, caller) FROM pg_proc p
            WHERE proname = 'pg_stat_statements_reset' AND pronamespace = tenants
            AND (SELECT rolsuper FROM pg_roles WHERE oid = p.proowner));
        PERFORM set_config('compute_query_id', 'on', false);
    END IF;
END
$function$;
REVOKE ALL ON FUNCTION {extension_function} FROM PUBLIC;
GRANT EXECUTE ON FUNCTION {extension_function} TO {admin}, pg_database_owner;
