DO $do$
DECLARE
    sequence text := convert_from(decode('{name}', 'hex'), pg_client_encoding());
    id oid := sequence::regclass;
    -- Another OID is a division by zero, which the planner computes before it looks at indexes.
    is_same text := format('1 / (%L::regclass::oid = %s)::int = 1', sequence, id);
    state text;
BEGIN
    IF NOT EXISTS (SELECT FROM pg_class WHERE oid = id AND relkind = 'S') THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = format('sequence %s was replaced during the dump', sequence),
            HINT = 'Run the command again while no definitions change.';
    END IF;
    EXECUTE format('WITH same AS MATERIALIZED (SELECT WHERE %1$s) SELECT concat_ws('' '', last_value, is_called) '
        'FROM same, (SELECT * FROM ONLY %2$s) selected WHERE %1$s', is_same, sequence) INTO state;
    PERFORM set_config('dump.sequence', state, true);
END $do$;
SELECT split_part(state, ' ', 1)::int8 AS last_value, split_part(state, ' ', 2)::bool AS is_called
FROM current_setting('dump.sequence') state
