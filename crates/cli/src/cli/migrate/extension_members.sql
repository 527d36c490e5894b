-- The objects that belong to extensions, and have an owner and privileges. A table's types are left out, as they follow it.
SELECT extname AS extension, objid AS oid, type, identity, owner, pg_get_userbyid(owner) AS owner_name, kind,
    coalesce(acl, acldefault(letter::"char", owner)) AS acl,
    (SELECT min(refobjid::bigint) FROM pg_depend numbering
        WHERE type = 'sequence' AND (numbering.classid, numbering.objid, numbering.refclassid) = (d.classid, d.objid, d.classid)
            AND numbering.deptype IN ('a', 'i'))::oid AS numbered_table,
    coalesce(extconfig, '{}') AS configuration
FROM pg_depend d JOIN pg_extension e ON (refclassid, refobjid, deptype) = (e.tableoid, e.oid, 'e'),
    -- Each branch has the key, so that it uses an index. A join would read the catalogs again for each member.
    LATERAL (
        SELECT relowner, relacl, 'TABLE', 'r' FROM pg_class
            WHERE (tableoid, oid) = (classid, objid) AND relkind IN ('r', 'p', 'v', 'm')
        UNION ALL SELECT relowner, relacl, 'SEQUENCE', 's' FROM pg_class WHERE (tableoid, oid) = (classid, objid) AND relkind = 'S'
        UNION ALL SELECT proowner, proacl, 'ROUTINE', 'f' FROM pg_proc WHERE (tableoid, oid) = (classid, objid)
        UNION ALL SELECT nspowner, nspacl, 'SCHEMA', 'n' FROM pg_namespace WHERE (tableoid, oid) = (classid, objid)
        UNION ALL SELECT fdwowner, fdwacl, 'FOREIGN DATA WRAPPER', 'F' FROM pg_foreign_data_wrapper
            WHERE (tableoid, oid) = (classid, objid)
        UNION ALL SELECT typowner, typacl, 'TYPE', 'T' FROM pg_type t WHERE (tableoid, oid) = (classid, objid)
            AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (t.tableoid, t.oid, 'i'))
    ) object (owner, acl, kind, letter),
    pg_identify_object(classid, objid, 0)
WHERE extname <> 'plpgsql'
