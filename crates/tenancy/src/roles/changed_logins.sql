-- Returns a row if a login differs from the last sync's baseline. The admin login's password, $1, is the server's.
SELECT 'yes'
FROM quorate.roles CROSS JOIN jsonb_each(state::jsonb -> 'roles') baseline (id, known)
    LEFT JOIN pg_authid r ON r.oid = baseline.id::oid
WHERE rolname IS DISTINCT FROM known ->> 'name'
    OR rolname <> {admin} AND (
        rolcanlogin::text IS DISTINCT FROM known #>> '{fields,login}'
        OR rolpassword IS DISTINCT FROM nullif(known #>> '{fields,password}', '')
        OR rolvaliduntil IS DISTINCT FROM nullif(known #>> '{fields,until}', '')::timestamptz)
UNION ALL SELECT 'yes' FROM pg_authid WHERE rolname = {admin} AND rolpassword IS DISTINCT FROM $1
LIMIT 1
