-- The governor keeps this file current on the primary's node.
CREATE OR REPLACE FUNCTION information_schema.quorate_usage()
RETURNS TABLE (scope text, name text, used numeric, at_most numeric, unit text)
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $function$
    SELECT * FROM json_to_recordset(
        pg_read_file(current_setting('unix_socket_directories') || '/{usage_file}', 0, 65536, true)::json
    ) AS usage (scope text, name text, used numeric, at_most numeric, unit text)
$function$;
