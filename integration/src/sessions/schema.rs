//! The test schema: row-level security, and functions, triggers, views and policies that change settings
//! invisibly.

/// Run by a superuser.
///
/// The first temporary table in a backend's slot would create a schema. Every other session then reads the literals of
/// its prepared statements anew, at a step that differs between the two sides.
pub const ROLE: &str = "
    CREATE ROLE clerk; GRANT clerk TO demo; GRANT TEMPORARY ON DATABASE app TO clerk;
    SET allow_system_table_mods = on;
    DO $$ BEGIN FOR slot IN 0..200 LOOP
        EXECUTE format('CREATE SCHEMA IF NOT EXISTS pg_temp_%s', slot);
        EXECUTE format('CREATE SCHEMA IF NOT EXISTS pg_toast_temp_%s', slot);
    END LOOP; END $$";

/// Run by the tenant.
pub const TABLES: &str = "
    CREATE TABLE entry (step int, what text);
    -- What `lastval` says of a row is another number on each side, so they are asked for the row's step.
    CREATE TABLE orders (id serial PRIMARY KEY, step int);
    CREATE TABLE bill (id int GENERATED ALWAYS AS IDENTITY (START 1000000), step int);
    CREATE SEQUENCE ticket START 2000000;
    CREATE VIEW numbered AS SELECT id, step FROM orders UNION ALL SELECT id, step FROM bill;

    CREATE TABLE invoice (tenant text);
    INSERT INTO invoice SELECT kind || client FROM generate_series(0, 5) client, unnest(ARRAY['c', 'd', 'f', 't', 'v']) kind;
    ALTER TABLE invoice ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
    CREATE POLICY own ON invoice USING (tenant = current_setting('app.tenant', true));

    CREATE FUNCTION become(who text) RETURNS text LANGUAGE plpgsql AS $$
        BEGIN RETURN set_config('app.tenant', who, false); END $$;
    CREATE TABLE visit (step int, tenant text);
    CREATE FUNCTION visited() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM become(NEW.tenant); RETURN NEW; END $$;
    CREATE TRIGGER visited BEFORE INSERT ON visit FOR EACH ROW EXECUTE FUNCTION visited();
    CREATE VIEW successor AS SELECT become('v' || right(current_setting('app.tenant', true), 1)) AS tenant;
    CREATE TABLE shelf (name text);
    INSERT INTO shelf VALUES ('book');
    CREATE FUNCTION read_by() RETURNS bool LANGUAGE plpgsql AS $$
        BEGIN PERFORM set_config('app.reader', coalesce(current_setting('app.tenant', true), 'nobody'), false); RETURN true; END $$;
    ALTER TABLE shelf ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
    CREATE POLICY known ON shelf USING (read_by());

    -- Its rows take their time at the commit.
    CREATE TABLE late (step int);
    CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_sleep(0.4); RETURN NULL; END $$;
    CREATE CONSTRAINT TRIGGER waits AFTER INSERT ON late DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION wait();

    CREATE SCHEMA north;
    CREATE SCHEMA south;
    CREATE TABLE place AS SELECT 'here' AS name;
    CREATE TABLE north.place AS SELECT 'north' AS name;
    CREATE TABLE south.place AS SELECT 'south' AS name;
    GRANT USAGE ON SCHEMA north, south TO clerk;
    GRANT SELECT ON ALL TABLES IN SCHEMA public, north, south TO clerk;
    -- Else the text that opens a block and writes leaves it open, and keeps a server.
    GRANT INSERT ON entry, late TO clerk";

/// The custom variables, each with the words by which a request may set it.
pub const VARIABLES: [(&str, &[&str]); 2] =
    [("app.tenant", &["app.tenant", "become", "visit", "successor"]), ("app.reader", &["shelf"])];

/// Run between programs.
pub const EMPTY: &str = "
    TRUNCATE entry, orders, bill, visit, late;
    DROP TABLE IF EXISTS measure;
    CREATE TABLE measure AS SELECT 7::bigint AS amount;
    GRANT SELECT, INSERT ON measure TO clerk";

/// The written rows, without generated ids.
pub const WRITTEN: &str = "
    SELECT kind, step, what, count(*) FROM (
        SELECT 'entry' AS kind, step, what FROM entry UNION ALL SELECT 'orders', step, NULL FROM orders
        UNION ALL SELECT 'bill', step, NULL FROM bill UNION ALL SELECT 'visit', step, tenant FROM visit
        UNION ALL SELECT 'measure', NULL, amount::text FROM measure
    ) AS written GROUP BY kind, step, what ORDER BY kind, step, what";
