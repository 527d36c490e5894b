-- The admin login's rights in the shared catalogs, whose rows a tenant's transaction can keep locked.
ALTER ROLE {admin} CREATEDB {replication};
GRANT {offered_roles} TO {admin} WITH ADMIN OPTION;
GRANT SET ON PARAMETER {offered_settings} TO {admin} WITH GRANT OPTION;
-- This setting is restored after a failover, and by a dump.
GRANT SET ON PARAMETER compute_query_id TO PUBLIC;
-- DROP OWNED must not take the rights away.
DELETE FROM pg_shdepend WHERE classid = 'pg_parameter_acl'::regclass;
COMMENT ON FUNCTION {extension_function} IS '{grants_edition}';
