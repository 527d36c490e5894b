-- One snapshot has the role and its baseline, which a sync changes together.
SELECT json_build_object(
    'password', r.rolpassword, 'may_log_in', r.rolcanlogin, 'is_expired', coalesce(r.rolvaliduntil < now(), false),
    'is_foreign', {foreign}, 'version', baseline -> 'version', 'known', baseline -> 'roles' -> r.oid::text
)::text
FROM pg_authid r, (SELECT state::jsonb AS baseline FROM quorate.roles OFFSET 0) synced
WHERE r.rolname = $1
