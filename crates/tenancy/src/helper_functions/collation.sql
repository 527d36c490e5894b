-- A function's variables take the collation of its arguments, and a tenant can define a collation under which different
-- names are equal. So every function with more rights than its caller passes one of its arguments to this check first.
-- The database's default collation compares bytes for equality, but case and order still need COLLATE "C".
CREATE OR REPLACE FUNCTION information_schema.quorate_check_collation(argument text)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $function$
BEGIN
    IF (pg_collation_for(argument) COLLATE "C" IN ('"C"', '"default"')) IS NOT TRUE THEN
        RAISE collation_mismatch USING MESSAGE = 'this function takes no argument with a collation of its own',
            HINT = 'Add COLLATE "C" to the argument.';
    END IF;
END $function$;
