-- Rewritten queries call these, so that the catalog speaks of the logical server.
CREATE OR REPLACE FUNCTION information_schema.pg_database_size(database oid)
RETURNS bigint LANGUAGE sql STRICT SET search_path = pg_catalog, pg_temp AS $function$
    SELECT CASE
        WHEN database::bigint >= {first_listed} THEN (
            SELECT coalesce((label::json #>> '{wanted,size}')::bigint, 0) FROM pg_shseclabel
            WHERE (objoid, classoid, provider) = (database, 'pg_database'::regclass, 'quorate'))
        -- The daemon's, which on PostgreSQL every role could ask about.
        WHEN database < 16384 AND NOT has_database_privilege(database, 'CONNECT') THEN 0
        ELSE pg_database_size(database) END
$function$;

CREATE OR REPLACE FUNCTION information_schema.pg_database_size(database name)
RETURNS bigint LANGUAGE sql STRICT SET search_path = pg_catalog, pg_temp AS $function$
    SELECT coalesce(
        (SELECT information_schema.pg_database_size(oid) FROM pg_database WHERE datname = database),
        pg_database_size(database))
$function$;

-- The present pid of the session that had this one at its login.
CREATE OR REPLACE FUNCTION information_schema.quorate_backend(pid int)
RETURNS int LANGUAGE sql STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $function$
    SELECT coalesce(CASE WHEN NOT EXISTS (SELECT FROM pg_stat_get_activity($1)) THEN (
        pg_read_file(current_setting('unix_socket_directories') || '/{moved_pids_file}', 0, 16777216, true)::json
            ->> $1::text)::int END, $1)
$function$;

-- Has the proxy run the query in that database too.
CREATE OR REPLACE FUNCTION information_schema.quorate_signal_in(database name, mark text, head text, tail text)
RETURNS bool LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $function$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_database WHERE datname = database AND oid::bigint >= {first_listed}) THEN
        RETURN true;
    ELSIF current_user <> session_user THEN
        RAISE insufficient_privilege USING MESSAGE = 'permission denied for another database after SET ROLE',
            HINT = 'Run SET ROLE NONE first.';
    END IF;
    RAISE INFO USING MESSAGE = mark, HINT = encode(convert_to(head || quote_literal(database) || tail, 'UTF8'), 'hex');
    RETURN true;
END $function$;
