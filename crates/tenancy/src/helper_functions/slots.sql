-- REPLICATION would let a role drop the replicas' slots, load any library as a plugin, and read commits that the quorum
-- lacks. So PostgreSQL's functions for slots are revoked, and checked ones take the names of those that consumers need.
--
-- A SECURITY DEFINER function cannot see who called it. session_user does not tell: it is the superuser while ANALYZE
-- evaluates a tenant's expression. So the function with PostgreSQL's name has only its caller's rights, and calls
-- quorate_checked_NAME, which exempts nobody and which only roles with REPLICATION may execute.

-- Waits until the file that the primary's agent keeps, as `state`, meets the condition.
CREATE OR REPLACE FUNCTION information_schema.quorate_await_slots(condition text, argument text)
RETURNS jsonb LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $function$
DECLARE
    state jsonb;
    is_met bool;
BEGIN
    FOR attempt IN 1..1500 LOOP
        state := pg_read_file(current_setting('unix_socket_directories') || '/{slots_file}', 0, 1048576, true);
        EXECUTE format('SELECT %s FROM (SELECT $1) file (state)', condition) INTO is_met USING state, argument;
        IF is_met AND (state ->> 'started')::numeric = extract(epoch FROM pg_postmaster_start_time()) THEN
            RETURN state;
        END IF;
        PERFORM pg_sleep(0.02);
    END LOOP;
    RAISE cannot_connect_now USING MESSAGE = 'the slots of this database would not survive a failover yet',
        HINT = 'End long transactions, see SHOW REPLICAS on the admin port, and retry.';
END $function$;

-- Raises an error, or returns true.
CREATE OR REPLACE FUNCTION information_schema.quorate_check_slot(
    action text, slot name, plugin name DEFAULT NULL, is_temporary bool DEFAULT NULL, is_two_phase bool DEFAULT NULL
) RETURNS bool LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $function$
DECLARE
    state jsonb;
BEGIN
    PERFORM information_schema.quorate_check_collation(slot);
    IF NOT {is_logical} THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'logical replication is off for this database',
            HINT = 'Run ALTER DATABASE server.database SET logical = ''on'' on the admin port.';
    ELSIF slot ~ '^(quorate|r[0-9]+$)' THEN
        RAISE insufficient_privilege USING MESSAGE = format('permission denied for replication slot "%s"', slot),
            DETAIL = 'The names of the daemon''s slots are reserved.';
    ELSIF plugin <> ALL ('{{plugins}}') OR is_two_phase THEN
        RAISE feature_not_supported USING MESSAGE = 'this output plugin, or two-phase decoding, is not available',
            HINT = 'The plugins are {plugins}.';
    END IF;
    state := information_schema.quorate_await_slots(
        CASE WHEN NOT is_temporary THEN $$(state -> 'is_protected')::bool$$ ELSE 'true' END, NULL);
    IF action <> 'drop' AND state -> 'slots' ->> slot IS NOT NULL THEN
        RAISE object_not_in_prerequisite_state USING
            MESSAGE = format('replication slot "%s" is lost: %s', slot, state -> 'slots' ->> slot),
            HINT = 'Changes are missing. Drop the slot, create it again, and take a new snapshot.';
    ELSIF action = 'create' AND (SELECT count(*) FROM pg_replication_slots WHERE slot_name !~ '^(quorate|r[0-9]+$)') >= {max_slots} THEN
        RAISE configuration_limit_exceeded USING MESSAGE = 'this database has too many replication slots',
            HINT = 'Drop those that are not used.';
    END IF;
    RETURN true;
END $function$;

-- Returns once the quorum has what the action has done, or read.
CREATE OR REPLACE FUNCTION information_schema.quorate_settle_slot(action text, slot name)
RETURNS bool LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $function$
    SELECT CASE
        WHEN action = 'create' AND EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = slot AND NOT temporary)
            THEN information_schema.quorate_await_slots($$state -> 'slots' ? $2$$, slot)
        WHEN action = 'drop' THEN information_schema.quorate_await_slots($$NOT state -> 'slots' ? $2$$, slot)
        WHEN action = 'read' THEN information_schema.quorate_await_slots(
            $$(state ->> 'on_quorum')::pg_lsn >= $2::pg_lsn$$, pg_current_wal_flush_lsn()::text)
        ELSE '{}' END IS NOT NULL
$function$;

-- Calls PostgreSQL's own function for a superuser, and the checked one for other roles.
CREATE OR REPLACE FUNCTION information_schema.quorate_call_slot_function(function name, arguments text, columns text)
RETURNS SETOF record LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $function$
DECLARE
    caller pg_roles := (SELECT r FROM pg_roles r WHERE rolname = current_user);
    prefix text := CASE WHEN caller.rolsuper THEN 'quorate_' ELSE 'information_schema.quorate_checked_' END;
BEGIN
    IF caller.rolsuper OR caller.rolreplication THEN
        RETURN QUERY EXECUTE format('SELECT %s FROM %s%s(%s)', columns, prefix, function, arguments);
    ELSIF {is_logical} THEN
        RAISE insufficient_privilege USING MESSAGE = 'permission denied to use replication slots',
            DETAIL = 'A role needs REPLICATION.';
    ELSE
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'logical replication is off for this database',
            HINT = 'Run ALTER DATABASE server.database SET logical = ''on'' on the admin port.';
    END IF;
END $function$;

-- GRANT would record a dependency, which stops DROP ROLE. The admin login can give itself REPLICATION at any time.
CREATE OR REPLACE FUNCTION information_schema.quorate_grant_slot_functions()
RETURNS void LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $function$
    UPDATE pg_proc SET proacl = wanted
    FROM (SELECT array_agg(makeaclitem(oid, current_user::regrole, 'EXECUTE', false) ORDER BY oid) AS wanted
        FROM pg_roles WHERE rolreplication OR rolname = {admin_text}) replicators
    WHERE pronamespace = 'information_schema'::regnamespace AND proname ~ '^quorate_checked_' AND proacl IS DISTINCT FROM wanted
$function$;

REVOKE ALL ON FUNCTION information_schema.quorate_await_slots, information_schema.quorate_check_slot,
    information_schema.quorate_settle_slot, information_schema.quorate_grant_slot_functions FROM PUBLIC;

DO $do$
DECLARE
    one record;
    arguments text;
    columns text;
    definition CONSTANT text :=
        'CREATE OR REPLACE FUNCTION %s(%s) RETURNS %s LANGUAGE sql SECURITY %s SET search_path = pg_catalog, pg_temp AS %L';
    outer_call CONSTANT text :=
        'SELECT * FROM information_schema.quorate_call_slot_function(%L, format(%L, %s) COLLATE "C", %L) result (%s)';
    -- Each step reads the one before, which fixes their order.
    checked_call CONSTANT text := $body$
        WITH checked AS MATERIALIZED (SELECT information_schema.quorate_check_slot(%1$L, %2$s) AS has_passed),
        done AS MATERIALIZED (SELECT result.* FROM checked, LATERAL quorate_%3$s(CASE WHEN has_passed IS NOT NULL THEN $1 END%4$s) result)
        SELECT * FROM done WHERE (
            SELECT CASE WHEN count >= 0 THEN information_schema.quorate_settle_slot(%1$L, $1) END FROM (SELECT count(*) FROM done) counted)
    $body$;
    -- An error does not take back what is consumed. So a peek at the same changes does the checks and the wait.
    consuming_call CONSTANT text := $body$
        WITH bound AS MATERIALIZED (SELECT least($2, pg_current_wal_flush_lsn()) AS upto),
        peeked AS MATERIALIZED (SELECT upto, (
            SELECT count(*) FROM information_schema.quorate_checked_%5$s($1, upto, $3, VARIADIC $4)) FROM bound)
        SELECT result.* FROM peeked, LATERAL quorate_%3$s($1, CASE WHEN count >= 0 THEN upto END, $3, VARIADIC $4) result
    $body$;
BEGIN
    FOR one IN
        SELECT oid, proname, proacl, pronargs, provariadic, proargnames, proallargtypes, name, CASE
            WHEN name = 'pg_create_logical_replication_slot' THEN 'create'
            WHEN name = 'pg_drop_replication_slot' THEN 'drop'
            WHEN name = 'pg_replication_slot_advance' THEN 'advance'
            WHEN name ~ '_changes$' THEN 'read' END AS action
        FROM pg_proc, replace(proname, 'quorate_', '') name
        WHERE oid < 16384 AND strpos(proname, 'slot') > 0
            AND name ~ '^pg_((create|copy|drop|sync)_([a-z]+_)?replication_slots?|replication_slot_advance|logical_slot_[a-z_]+_changes)$'
        -- The consuming functions call the peeking ones.
        ORDER BY name ~ '_get_'
    LOOP
        IF one.proacl IS NULL THEN
            EXECUTE format('REVOKE ALL ON FUNCTION %s FROM PUBLIC', one.oid::regprocedure);
            -- pg_dump leaves out privileges that are recorded as initial.
            INSERT INTO pg_init_privs SELECT oid, tableoid, 0, 'i', proacl FROM pg_proc WHERE oid = one.oid;
        END IF;
        CONTINUE WHEN one.action IS NULL;
        IF one.proname = one.name THEN
            EXECUTE format('ALTER FUNCTION %s RENAME TO %I', one.oid::regprocedure, 'quorate_' || one.name);
        END IF;
        arguments := (SELECT string_agg(CASE WHEN place = one.pronargs AND one.provariadic <> 0 THEN 'VARIADIC $' ELSE '$' END
            || place, ', ') FROM generate_series(1, one.pronargs) place);
        columns := (SELECT string_agg(format('%I %s', one.proargnames[place], one.proallargtypes[place]::regtype), ', ')
            FROM generate_series(one.pronargs + 1, cardinality(one.proallargtypes)) place);
        EXECUTE format(definition, 'information_schema.quorate_checked_' || one.name,
            pg_get_function_arguments(one.oid), pg_get_function_result(one.oid), 'DEFINER',
            format(CASE WHEN one.name ~ '_get_' THEN consuming_call ELSE checked_call END, one.action,
                CASE one.action WHEN 'create' THEN '$1, $2, $3, $4' ELSE '$1' END, one.name, substr(arguments, 3),
                replace(one.name, '_get_', '_peek_')));
        -- A record cannot have a column of type void.
        EXECUTE format(definition, 'pg_catalog.' || one.name,
            pg_get_function_arguments(one.oid), pg_get_function_result(one.oid), 'INVOKER',
            format(outer_call, one.name, regexp_replace(arguments, '[$][0-9]', '%L', 'g'), replace(arguments, 'VARIADIC ', ''),
                CASE WHEN columns IS NULL THEN 'true' ELSE '*' END, coalesce(columns, 'is_done bool')));
    END LOOP;
    PERFORM information_schema.quorate_grant_slot_functions();
END $do$;
