-- CREATEROLE of PostgreSQL 15 may grant pg_execute_server_program. A role without a login has it, and runs only what
-- this function has put together from the tokens of one statement about the tenant's own roles.
DO $do$ BEGIN
    IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = '{lender}') THEN
        CREATE ROLE "{lender}" CREATEROLE;
    END IF;
END $do$;
-- Only a superuser could alter a role that has REPLICATION, so it is without for that moment.
CREATE OR REPLACE FUNCTION information_schema.quorate_pause_replication(role regrole, is_paused bool) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $function$
BEGIN
    EXECUTE format('ALTER ROLE %s %s', role, CASE WHEN is_paused THEN 'NOREPLICATION' ELSE 'REPLICATION' END);
END $function$;
REVOKE ALL ON FUNCTION information_schema.quorate_pause_replication FROM PUBLIC;
GRANT EXECUTE ON FUNCTION information_schema.quorate_pause_replication TO "{lender}";
CREATE OR REPLACE FUNCTION {role_function}(statement text, caller name DEFAULT current_user) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET standard_conforming_strings = on AS $function$
DECLARE
    tokens CONSTANT text := $r$[ \t\r\n\f]+|"(?:[^"]|"")+"|[eE]'(?:[^'\\]|''|\\.)*'|'(?:[^']|'')*'$r$
        || $r$|(?:[A-Za-z_]|[^\u0001-\u007f])(?:[A-Za-z0-9_$]|[^\u0001-\u007f])*|-?[0-9]+(?:\.[0-9]+)?|.$r$;
    token text;
    word name;
    names name[] := '{}';
    -- The bare words, and a ? for each other token.
    shape text := '';
    rebuilt text := '';
    replicator oid;
BEGIN
    PERFORM information_schema.quorate_check_collation(statement);
    FOR token IN SELECT hit[1] FROM regexp_matches(rtrim(statement, E'; \n'), tokens, 'g') hit LOOP
        CONTINUE WHEN token ~ '^[ \t\r\n\f]';
        IF token ~ $r$^([eE]?'.|-?[0-9]|[,=.]$)$r$ THEN
            shape := shape || '? ';
        ELSIF token ~ '^(".|[A-Za-z_]|[^\u0001-\u007f])' THEN
            word := (parse_ident(token))[1];
            -- The grantor has no meaning in this version.
            EXIT WHEN token !~ '^"' AND word = 'granted' AND shape ~ '^(grant|revoke) .* (to|from) .';
            shape := shape || CASE WHEN token ~ '^"' THEN '?' ELSE word END || ' ';
            IF token !~ '^"' AND word IN ('current_user', 'current_role', 'session_user') THEN
                word := CASE word WHEN 'session_user' THEN session_user ELSE caller END;
                token := quote_ident(word);
            END IF;
            names := names || word;
        ELSE
            RAISE syntax_error USING MESSAGE = format('syntax error at or near "%s"', token);
        END IF;
        rebuilt := rebuilt || token || ' ';
    END LOOP;
    IF shape !~ '^((create|alter|drop) (role|user|group) (?!mapping )|comment on role |(grant|revoke) (?!(.* )?on ))' THEN
        RAISE syntax_error USING MESSAGE = 'this is no statement about roles';
    END IF;
    word := (SELECT rolname FROM pg_roles r WHERE rolname = ANY (names) AND rolname <> ALL ('{{offered_roles}}') AND {foreign} LIMIT 1);
    IF word IS NOT NULL THEN
        RAISE insufficient_privilege USING MESSAGE = format('permission denied for role "%s"', word),
            DETAIL = 'The admin login manages only the roles of its logical server.';
    ELSIF names && '{superuser,createdb,createrole,createuser,replication,bypassrls}' THEN
        RAISE insufficient_privilege USING MESSAGE = 'permission denied to give a role such an attribute',
            DETAIL = 'No role gets SUPERUSER or CREATEROLE here.',
            HINT = 'Give CREATEDB, BYPASSRLS and REPLICATION by a statement that is written out, not computed.';
    ELSIF shape ~ '^drop ' AND {admin_text} = ANY (names[3:])
        OR shape ~ '^alter ' AND names[3] = {admin_text} AND names[4:] && '{nologin,rename,connection,valid}' THEN
        RAISE insufficient_privilege USING MESSAGE = 'the admin login cannot be dropped, renamed or locked out';
    ELSIF shape ~ ' from current $' AND names && '{search_path,standard_conforming_strings}' THEN
        -- It would be this function's.
        RAISE feature_not_supported USING MESSAGE = 'this setting of another role cannot be set FROM CURRENT',
            HINT = 'Give the value.';
    END IF;
    replicator := (SELECT oid FROM pg_roles WHERE shape ~ '^alter ' AND rolname = names[3] AND rolreplication);
    PERFORM information_schema.quorate_pause_replication(replicator, true) WHERE replicator IS NOT NULL;
    EXECUTE rebuilt;
    PERFORM information_schema.quorate_pause_replication(replicator, false) WHERE replicator IS NOT NULL;
END
$function$;
ALTER FUNCTION {role_function} OWNER TO "{lender}";
REVOKE ALL ON FUNCTION {role_function} FROM PUBLIC;
GRANT EXECUTE ON FUNCTION {role_function} TO {admin};
