-- Each job stores the host that it connects to. Those of release 0.9 name localhost, and an empty name means the proxy.
DO $do$ BEGIN
    -- Only the superuser can rename or alter a schema and a table that it owns.
    IF EXISTS (SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
        WHERE (nspname, relname, nspowner, relowner) = ('cron', 'job', current_user::regrole, current_user::regrole))
    THEN
        IF EXISTS (SELECT FROM cron.job WHERE nodename <> '') THEN
            -- The table's trigger makes the scheduler read the jobs again.
            SET LOCAL session_replication_role = origin;
            UPDATE cron.job SET nodename = '' WHERE nodename <> '';
        END IF;
    END IF;
-- A tenant's lock must not fail the sync of its roles. A later sync tries again.
EXCEPTION WHEN lock_not_available THEN NULL;
END $do$;
