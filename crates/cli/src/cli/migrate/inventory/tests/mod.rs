use super::probe::is_one_statement;
use super::read::{OBJECTS, STAMP, for_major};
use super::*;
use crate::cli::migrate::difference::Change;
use crate::cli::migrate::test_server::TestServer;
use quorate_proxy::sql::tokens::tokenize;

const ROLES: &str = "CREATE ROLE app; CREATE ROLE reader; CREATE ROLE nobody LOGIN;";

fn fixture(name: &str, major: u32) -> String {
    let path = format!("{}/src/cli/migrate/inventory/tests/{name}", env!("CARGO_MANIFEST_DIR"));
    for_major(&std::fs::read_to_string(path).unwrap(), major)
}

fn lines_of(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter(|line| !line.trim().is_empty() && !line.starts_with('#'))
}

fn texts(differences: &[Difference]) -> Vec<String> {
    differences.iter().map(Difference::to_string).collect()
}

#[tokio::test]
async fn a_copy_from_15_to_18_differs_only_by_what_is_planted() {
    compare_with_a_copy(15, 18).await;
}

#[tokio::test]
#[ignore = "make test-all"]
async fn copies_between_other_majors_differ_only_by_what_is_planted() {
    for (source, copy) in [(12, 15), (16, 17), (18, 18)] {
        compare_with_a_copy(source, copy).await;
    }
}

async fn compare_with_a_copy(source: u32, copy: u32) {
    let source = TestServer::start(source);
    let copy = TestServer::start(copy);
    let programs = source.major.max(15);
    source.psql(programs, &format!("{ROLES}\n{}", fixture("schema.sql", source.major)));
    let dump = source.run(programs, "pg_dump", &["--schema-only", "--quote-all-identifiers"]);
    copy.psql(programs, &format!("{ROLES}\n{dump}"));
    for server in [&source, &copy].into_iter().filter(|server| server.major >= 15) {
        every_catalog_is_compared_or_exempt(&server.session("nobody").await).await;
    }
    let reader = source.session("nobody").await;
    let probe = copy.session("postgres").await;
    // These must not change what is read.
    reader.run("SET timezone = 'Asia/Tokyo'; SET datestyle = german").await.unwrap();
    let original = Inventory::read(&reader).await.unwrap();
    let restored = Inventory::read(&probe).await.unwrap();
    assert!(compare::with_copy(&original.0, &restored.0).doubts().len() > 10);
    let stamp = catalog_stamp(&probe).await.unwrap();
    assert_eq!(texts(&differences(&original, &restored, &probe).await.unwrap()), [""; 0]);
    assert_eq!(catalog_stamp(&probe).await.unwrap(), stamp, "the probes have left something");

    let planter = copy.session("postgres").await;
    planter.run("SET search_path = public; SET session_replication_role = replica; SET client_min_messages = error").await.unwrap();
    planted_differences_are_named(&original, &restored, &planter, &probe).await;
    changes_at_the_source_are_named(&source, original, &probe).await;
}

async fn every_catalog_is_compared_or_exempt(session: &DriverSession) {
    let words = |sql: &'static str| BTreeSet::from_iter(tokenize(sql.as_bytes()).map(|token| token.raw));
    let read = words(OBJECTS);
    let stamped = words(STAMP);
    let list = fixture("exempt.txt", 0);
    let exempt =
        BTreeSet::from_iter(lines_of(&list).flat_map(|line| line.split_once(": ").unwrap().0.split(' ')));
    let columns = "SELECT json_build_array(relname, attname) FROM pg_class c JOIN pg_attribute ON attrelid = c.oid \
        WHERE relnamespace = 'pg_catalog'::regnamespace AND relkind = 'r' AND attnum > 0";
    let mut unknown = BTreeSet::new();
    for (catalog, column) in session.rows::<(String, String)>(columns).await.unwrap() {
        if exempt.contains(&*catalog) {
            continue;
        }
        if !read.contains(catalog.as_bytes()) || !stamped.contains(catalog.as_bytes()) {
            unknown.insert(catalog);
        } else if !read.contains(column.as_bytes()) && !exempt.contains(&*column) {
            unknown.insert(format!("{catalog}.{column}"));
        }
    }
    assert!(unknown.is_empty(), "add these to objects.sql and stamp.sql, or to exempt.txt: {unknown:?}");
}

async fn planted_differences_are_named(
    original: &Inventory,
    restored: &Inventory,
    planter: &DriverSession,
    probe: &DriverSession,
) {
    let plants = fixture("plants.txt", original.0.major);
    let (expected, statements): (Vec<_>, Vec<_>) =
        lines_of(&plants).partition(|line| line.starts_with("    "));
    let mut stamp = catalog_stamp(probe).await.unwrap();
    for statement in statements {
        planter.run(statement).await.expect(statement);
        let earlier = std::mem::replace(&mut stamp, catalog_stamp(probe).await.unwrap());
        assert_ne!(stamp, earlier, "{statement}");
    }
    let planted = Inventory::read(probe).await.unwrap();
    let found = differences(original, &planted, probe).await.unwrap();
    let report = texts(&found).join("\n");
    let expected = Vec::from_iter(expected.iter().map(|line| line.trim().split_once(": ").unwrap()));
    let is_named = |name, part| found.iter().any(|one| one.name == name && one.to_string().contains(part));
    let missed = Vec::from_iter(expected.iter().filter(|(name, part)| !is_named(*name, *part)));
    assert!(missed.is_empty(), "{missed:#?} are not in:\n{report}");
    let names = BTreeSet::from_iter(expected.iter().map(|(name, _)| *name));
    assert!(found.iter().all(|one| names.contains(&*one.name)) && !report.contains("secret"), "{report}");

    // There a renamed index has one name, and a member of an extension has its own.
    let changes = planted.changes_since(restored);
    let unnoticed = Vec::from_iter(names.iter().filter(|name| changes.iter().all(|one| one.name != **name)));
    assert_eq!(unnoticed, [&"index public.d_other", &"privileges in extension pg_stat_statements"]);
}

async fn changes_at_the_source_are_named(source: &TestServer, original: Inventory, probe: &DriverSession) {
    let session = source.session("postgres").await;
    let stamp = catalog_stamp(&session).await.unwrap();
    let work = "SET search_path = public; CREATE TEMPORARY TABLE scratch (id serial PRIMARY KEY, note text CHECK (note > '')); \
        INSERT INTO e VALUES (1), (1); TRUNCATE orders, lines RESTART IDENTITY; REFRESH MATERIALIZED VIEW total; ANALYZE";
    session.run(work).await.unwrap();
    assert_eq!(catalog_stamp(&session).await.unwrap(), stamp);
    session.run("CREATE UNIQUE INDEX CONCURRENTLY invalid ON e (n)").await.unwrap_err();
    assert_eq!(Inventory::read(&session).await.unwrap().digest(), original.digest());

    let migration = "CREATE PUBLICATION import_0123456789abcdef FOR TABLE d; ALTER TABLE a ADD x int; DROP TABLE f; \
        CREATE TABLE queue (id int PRIMARY KEY); ALTER EXTENSION tcn ADD TABLE queue; ALTER INDEX d_m RENAME TO d_other; \
        CREATE TABLE later PARTITION OF events DEFAULT; DROP SEQUENCE numbers; CREATE SEQUENCE numbers";
    // The inventory can be read in a transaction too, which goes on.
    session.run(&format!("BEGIN; {migration}")).await.unwrap();
    let mut later = Inventory::read(&session).await.unwrap();
    session.run("SAVEPOINT goes_on; COMMIT").await.unwrap();
    let expected = [
        "index public.d_m: it is now index public.d_other",
        "sequence public.numbers: it was replaced by another of that name",
        "table public.a: its column x was added",
        "table public.f: it was dropped",
        "table public.later: it was created",
        "table public.queue: it was created",
    ];
    assert_eq!(texts(&later.changes_since(&original)), expected);
    assert_ne!(later.digest(), original.digest());

    let missing = async |later: &Inventory| {
        let all = differences(later, &original, probe).await.unwrap();
        Vec::from_iter(all.into_iter().filter(|one| one.change == Change::Missing))
    };
    let found = missing(&later).await;
    let names = Vec::from_iter(found.iter().map(|one| &one.name));
    assert_eq!(names, ["index public.d_other", "table public.later", "table public.queue"]);
    later.leave_out(&found.iter().filter_map(|one| one.object).collect());
    assert_eq!(missing(&later).await, []);
}

#[test]
fn a_text_of_the_source_cannot_become_a_second_statement() {
    for text in [
        "CREATE VIEW v AS SELECT ';', \"a;\"",
        "CREATE RULE r AS ON DELETE TO t DO (NOTIFY a; NOTIFY b;)",
        "CREATE FUNCTION f() BEGIN ATOMIC SELECT CASE WHEN a THEN b END; SELECT 2; END",
        "CREATE PROCEDURE p() BEGIN ATOMIC END",
    ] {
        assert!(is_one_statement(text), "{text}");
    }
    for text in [
        "CREATE VIEW v AS SELECT 1; COMMIT",
        "CREATE VIEW v AS SELECT ROW(1)); COMMIT; SELECT ((1)",
        "CREATE VIEW v AS SELECT begin atomic; COMMIT; END",
        "CREATE VIEW v AS SELECT (1",
        "CREATE VIEW v AS SELECT 'a",
        "CREATE VIEW v AS SELECT 1 --",
        "CREATE FUNCTION f() BEGIN ATOMIC END; COMMIT; END",
        "CREATE FUNCTION f() BEGIN ATOMIC SELECT 1;",
        "CREATE FUNCTION f() RETURN 1; CREATE FUNCTION g() BEGIN ATOMIC END",
    ] {
        assert!(!is_one_statement(text), "{text}");
    }
}
