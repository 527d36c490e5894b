-- The objects that use a function, operator or domain that belongs neither to a superuser nor to the login itself.
-- After SET ROLE only superusers count, since a function could use the rights of both roles.
SELECT classid, objid FROM pg_depend JOIN (
    SELECT tableoid, oid, proowner FROM pg_proc
    UNION ALL SELECT tableoid, oid, oprowner FROM pg_operator
    UNION ALL SELECT tableoid, oid, typowner FROM pg_type WHERE typtype = 'd'
) code (class, id, owner) ON (refclassid, refobjid) = (class, id)
WHERE objsubid = 0 AND owner NOT IN (SELECT oid FROM pg_roles WHERE rolsuper OR rolname = current_user AND rolname = session_user)
