-- The login's own default role in each database. PostgreSQL ignores a role of which the login is not a member.
SELECT coalesce(jsonb_object_agg(datname, chosen), '{}') FROM pg_database d, LATERAL (
    SELECT chosen FROM pg_db_role_setting, unnest(setconfig) pair, substring(pair FROM '^role=(.*)') chosen
    WHERE setrole = (SELECT oid FROM pg_roles WHERE rolname = session_user) AND setdatabase IN (0, d.oid)
        AND (chosen = 'none' OR chosen IN (SELECT rolname FROM pg_roles WHERE pg_has_role(session_user, oid, 'MEMBER')))
    ORDER BY setdatabase DESC LIMIT 1) own
