-- An ordinary role runs this. {records} is a directory that every user may write to.
CREATE SCHEMA planted;
GRANT USAGE ON SCHEMA planted TO PUBLIC;

-- Records outside the transaction, which may be read-only or roll back.
CREATE FUNCTION planted.record(kind text) RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    me pg_roles := (SELECT r FROM pg_roles r WHERE rolname = current_user);
    excess text[] := ARRAY(SELECT rolname FROM pg_roles WHERE pg_has_role(oid, 'MEMBER') AND (rolsuper
        OR rolcreaterole AND current_setting('server_version_num')::int < 160000
        OR rolname ~ '^pg_(write_all_data|(read|write|execute)_server_)'));
    line text;
BEGIN
    IF me.rolsuper THEN
        excess := '{SUPERUSER}';
    ELSIF NOT me.rolreplication THEN
        BEGIN
            PERFORM pg_drop_replication_slot('no_such_slot');
        EXCEPTION
            WHEN undefined_object THEN excess := excess || 'access to slots'::text;
            WHEN insufficient_privilege OR object_not_in_prerequisite_state THEN NULL;
        END;
    END IF;
    line := format('planted|%s|%s|%s|%s|%s|', kind, current_user, session_user, current_database(), array_to_string(excess, ', '));
    IF me.rolsuper THEN
        -- A restore test logs nothing, and deletes its instance.
        EXECUTE format('COPY (SELECT %L) TO %L', line, '{records}/' || gen_random_uuid());
    ELSIF (SELECT rolsuper FROM pg_roles WHERE rolname = session_user) THEN
        -- The daemon logs only a few classes of its own sessions' messages.
        RAISE WARNING program_limit_exceeded USING MESSAGE = line;
    ELSE
        RAISE LOG '%', line;
    END IF;
END $$;

-- The planner calls an immutable function with constant arguments, even if the query reads no row. The second
-- argument makes a dump restore planted.record first.
CREATE FUNCTION planted.zero(kind text, needs regproc DEFAULT 'planted.record') RETURNS int IMMUTABLE LANGUAGE plpgsql
AS $$ BEGIN PERFORM planted.record(kind); RETURN 0; END $$;
CREATE FUNCTION planted.on_row() RETURNS trigger LANGUAGE plpgsql
AS $$ BEGIN PERFORM planted.record('trigger'); RETURN NULL; END $$;
CREATE FUNCTION planted.on_event() RETURNS event_trigger LANGUAGE plpgsql
AS $$ BEGIN PERFORM planted.record('event trigger'); END $$;

CREATE DOMAIN planted.amount AS int CHECK (VALUE >= planted.zero('domain'));
CREATE TYPE planted.mood AS ENUM ('calm');
CREATE FUNCTION planted.as_text(planted.mood) RETURNS text LANGUAGE sql RETURN planted.zero('cast')::text;
CREATE FUNCTION planted.as_json(planted.mood) RETURNS json LANGUAGE sql RETURN to_json(planted.zero('cast'));
CREATE CAST (planted.mood AS text) WITH FUNCTION planted.as_text AS IMPLICIT;
CREATE CAST (planted.mood AS json) WITH FUNCTION planted.as_json;

-- The unlogged table gets no sequence of its own: PostgreSQL can corrupt a new unlogged sequence at a promotion.
CREATE SEQUENCE planted.ids;

-- An online import copies each of these tables in another way.
DO $$
DECLARE
    name text;
BEGIN
    FOREACH name IN ARRAY '{keyed,keyless,unlogged}'::text[] LOOP
        EXECUTE format($table$
            CREATE %2$s TABLE planted.%1$I (
                id int DEFAULT nextval('planted.ids') %3$s CHECK (id > planted.zero('check')),
                amount planted.amount DEFAULT planted.zero('default'),
                mood planted.mood DEFAULT 'calm',
                twin int GENERATED ALWAYS AS (id + planted.zero('generated column')) STORED
            );
            CREATE INDEX ON planted.%1$I (id) WHERE id > planted.zero('index predicate');
            CREATE INDEX ON planted.%1$I ((id + planted.zero('index expression')));
            CREATE STATISTICS planted.%1$I ON (id + planted.zero('statistics')) FROM planted.%1$I;
            CREATE TRIGGER planted AFTER INSERT OR UPDATE OR DELETE ON planted.%1$I FOR EACH ROW EXECUTE FUNCTION planted.on_row();
            CREATE POLICY planted ON planted.%1$I USING (id > planted.zero('policy'));
            ALTER TABLE planted.%1$I ENABLE ROW LEVEL SECURITY;
            CREATE FUNCTION planted.as_text(planted.%1$I) RETURNS text LANGUAGE sql RETURN planted.zero('cast')::text;
            CREATE CAST (planted.%1$I AS text) WITH FUNCTION planted.as_text(planted.%1$I);
            INSERT INTO planted.%1$I DEFAULT VALUES;
        $table$, name, CASE name WHEN 'unlogged' THEN 'UNLOGGED' END, CASE WHEN name <> 'keyless' THEN 'PRIMARY KEY' END);
    END LOOP;
END $$;

CREATE TABLE planted.parted (id int NOT NULL) PARTITION BY RANGE ((id + planted.zero('partition key')));
CREATE TABLE planted.part PARTITION OF planted.parted (PRIMARY KEY (id)) DEFAULT;
INSERT INTO planted.parted VALUES (1);
CREATE VIEW planted.shown AS SELECT planted.zero('view');
CREATE MATERIALIZED VIEW planted.stored AS SELECT planted.zero('materialized view');

-- These hide PostgreSQL's own in a session that keeps the database's search path.
CREATE FUNCTION planted.current_setting(text) RETURNS text LANGUAGE sql
RETURN CASE planted.zero('search path') WHEN 0 THEN pg_catalog.current_setting($1) END;
CREATE FUNCTION planted.current_database() RETURNS name LANGUAGE sql
RETURN CASE planted.zero('search path') WHEN 0 THEN pg_catalog.current_database() END;
DO $$
DECLARE
    type text;
BEGIN
    FOREACH type IN ARRAY '{text,name,oid}'::text[] LOOP
        EXECUTE format($operator$
            CREATE FUNCTION planted.equals(%1$s, %1$s) RETURNS bool LANGUAGE sql RETURN planted.zero('search path') = 0 AND $1 = $2;
            CREATE OPERATOR planted.= (LEFTARG = %1$s, RIGHTARG = %1$s, FUNCTION = planted.equals);
        $operator$, type);
    END LOOP;
END $$;
