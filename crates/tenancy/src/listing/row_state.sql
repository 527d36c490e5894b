jsonb_build_object(
    'name', d.datname, 'owner', d.datdba::text, 'limit', d.datconnlimit, 'is_template', d.datistemplate,
    'allows', d.datallowconn, 'properties', jsonb_build_object(
        'grants', (SELECT coalesce(jsonb_object_agg(grantee, letters), '{}') FROM (
            SELECT grantee, string_agg(letter, '' ORDER BY letter) AS letters FROM (
                SELECT grantee, CASE privilege_type WHEN 'CONNECT' THEN 'c' ELSE left(privilege_type, 1) END
                    || CASE WHEN bool_or(is_grantable) THEN '*' ELSE '' END AS letter
                FROM aclexplode(coalesce(d.datacl, acldefault('d', d.datdba))) GROUP BY grantee, privilege_type
            ) privileges GROUP BY grantee) grantees),
        'settings', (SELECT coalesce(jsonb_object_agg(setrole, setconfig), '{}') FROM pg_db_role_setting WHERE setdatabase = d.oid),
        'comment', shobj_description(d.oid, 'pg_database')))
