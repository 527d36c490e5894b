use super::*;

fn effects(text: &str) -> Effects {
    analyse(text.as_bytes(), Some(&Catalog::default())).effects
}

#[test]
fn harmless_statements() {
    for text in [
        "",
        ";",
        "SELECT abalance FROM pgbench_accounts WHERE aid = 4711;",
        "BEGIN",
        "BEGIN; COMMIT",
        "START TRANSACTION ISOLATION LEVEL SERIALIZABLE",
        "UPDATE pgbench_accounts SET abalance = abalance + -12 WHERE aid = 1;",
        "INSERT INTO pgbench_history (tid, bid, aid, delta, mtime) VALUES (1, 2, 3, 4, CURRENT_TIMESTAMP);",
        "(select 1) union (select 2)",
        "/* a /* nested */ comment */ select $1::text -- set x = 1\n where true",
        "explain (analyze, buffers) select 1",
        "explain analyze verbose update t set a = 1",
        "with x as (insert into t values (1) returning a) select * from x",
        "select 1 as \"set_config\", 'one'",
        "select 'set_config(' || $$listen x; $$ || $a$ $$ nextval $a$ from t",
        "select temp, hold, set_config from weather",
        "prepare transaction 'x'",
        "set local search_path = x",
        "set transaction isolation level serializable",
        "set constraints all deferred",
        "declare c cursor for select 1",
        "declare c cursor without hold for select 1",
        "select * from t like '%x' escape '\\' order by a",
        "select set_config('search_path', 'x', true)",
        "notify x, 'y'",
        "show search_path",
        "fetch 100 from c",
        "copy t from stdin",
        "select pg_advisory_xact_lock(1)",
    ] {
        assert_eq!(effects(text), Effects::NONE, "{text}");
    }
}

#[test]
fn statements_with_effects() {
    use Effects as E;
    let makes = E::DEFINES.with(E::TEMPORARY);
    let mistaken =
        E::SETTINGS.with(E::LISTEN).with(E::PREPARED).with(E::TEMPORARY).with(E::LOCK).with(E::CURSOR);
    for (text, expected) in [
        ("listen x", E::LISTEN),
        ("select 1; listen x", E::LISTEN),
        ("unlisten *", E::ENDS),
        ("load 'auto_explain'", E::LIBRARY),
        ("prepare x as select 1", E::PREPARED),
        ("prepare transaction as select 1", E::PREPARED),
        ("deallocate all", E::PREPARED.with(E::ENDS)),
        ("execute x", E::UNKNOWN),
        ("explain execute x", E::UNKNOWN),
        ("declare c cursor with hold for select 1", E::CURSOR),
        ("close c", E::ENDS),
        ("create temp table t (a int)", E::TEMPORARY),
        ("create temp table t (a serial)", makes),
        ("create temp table t (a int) on commit drop", E::NONE),
        ("create temp table t on commit drop as select 1", E::NONE),
        ("create temp table t (a int) on commit delete rows", E::TEMPORARY),
        ("create temp table t as select commit drop from u", E::TEMPORARY),
        ("create table t (a serial); insert into t default values", makes.with(E::SEQUENCE)),
        ("create function index() returns int return 1", makes),
        ("create temp table t as select a, count(*) over (partition by b) from t", E::TEMPORARY),
        ("create table t as execute x", E::UNKNOWN),
        ("create index on t (lower(a))", E::NONE),
        ("select 1 into temp t", E::TEMPORARY),
        ("select 1 into t", makes),
        ("create table t (a int)", makes),
        ("create table pg_temp.t (a int)", makes),
        ("drop table t", E::ENDS),
        ("drop function f", E::ENDS.with(E::DEFINES)),
        ("alter table t add a int", E::DEFINES),
        ("grant select on t to x", E::DEFINES),
        ("commit prepared 'x'", E::DEFINES),
        ("select pg_advisory_lock(1)", E::LOCK),
        ("select pg_catalog.\"pg_advisory_lock\"(1)", E::LOCK),
        ("select pg_advisory_unlock(1)", E::ENDS),
        ("select nextval('s')", E::SEQUENCE),
        ("select lastval()", E::LAST_VALUE),
        ("select setseed(0.5)", E::RANDOM),
        ("set seed to 0.5", E::RANDOM),
        ("select set_config('seed', '0.5', false)", E::RANDOM),
        ("select query_to_xml('select 1', true, true, '')", E::UNKNOWN),
        ("update pg_settings set setting = 'x' where name = 'y'", E::ANY_SETTING),
        ("wait for something", mistaken),
        ("select U&\"\\0066\"()", E::UNKNOWN),
        ("listen \"a \"\"b\"", E::LISTEN),
        ("discard all", E::SETTINGS.with(E::SEQUENCE).with(E::PREPARED).with(E::ENDS)),
        ("discard plans", E::NONE),
        ("select e'\\'; listen x; ' ; select 1", E::NONE),
        ("select e'\\\\'; listen x; select ''", E::LISTEN),
        // LISTEN is a statement under one value of `standard_conforming_strings`.
        ("select '\\'; listen x; select ''", E::LISTEN),
        ("select '\\'', '; listen x; select '''", E::LISTEN),
        ("create function f() returns int begin atomic select case when a then 1 end; select 2; end", makes),
    ] {
        assert_eq!(effects(text), expected, "{text}");
    }
}

#[test]
fn settings_are_named() {
    let of = |text: &str| {
        let reading = analyse(text.as_bytes(), Some(&Catalog::default()));
        let names = |all: Vec<Box<[u8]>>| {
            all.iter().map(|n| String::from_utf8_lossy(n).into_owned()).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(
            reading.effects.has(Effects::SETTINGS),
            !reading.settings.is_empty() || !reading.named_by.is_empty()
        );
        (names(reading.settings), names(reading.placeholders), reading.named_by)
    };
    for (text, settings, placeholders, named_by) in [
        ("set Work_Mem = '1MB'", "work_mem", "", vec![]),
        ("set session work_mem to '1MB'", "work_mem", "", vec![]),
        ("set app.user = 'x'", "app.user", "app.user", vec![]),
        ("set session.user = 'x'", "session.user", "session.user", vec![]),
        ("set \"App\".user = 'x'", "app.user", "app.user", vec![]),
        ("set local app.user = 'x'", "", "app.user", vec![]),
        ("set time zone 'UTC'", "timezone", "", vec![]),
        ("set session time zone 3", "timezone", "", vec![]),
        ("set names 'utf8'", "client_encoding", "", vec![]),
        ("set schema 'x'", "search_path", "", vec![]),
        ("set role x", "role", "", vec![]),
        ("set role = x", "role", "", vec![]),
        ("set local role x", "", "", vec![]),
        ("set session authorization x", "session_authorization role", "", vec![]),
        ("set local session authorization x", "", "", vec![]),
        ("set xml option document", "xmloption", "", vec![]),
        (
            "set session characteristics as transaction read only",
            "default_transaction_isolation default_transaction_read_only default_transaction_deferrable",
            "",
            vec![],
        ),
        ("reset all", "*", "", vec![]),
        ("reset work_mem", "work_mem", "", vec![]),
        ("select set_config('a.b', 'x', false)", "a.b", "a.b", vec![]),
        ("select set_config('a.b', 'x', true)", "", "a.b", vec![]),
        ("select set_config('A.b'::text, set_config('c.d', 'x', false), true)", "c.d", "c.d a.b", vec![]),
        ("select set_config($2::text, $1, false)", "", "", vec![1]),
    ] {
        assert_eq!(of(text), (settings.to_owned(), placeholders.to_owned(), named_by), "{text}");
    }
    for text in [
        "select set_config('a' || 'b', 'x', true)",
        "select set_config(a, 'x', true)",
        "select set_config(('a.b'), 'x', true)",
    ] {
        assert_eq!(effects(text), Effects::ANY_SETTING, "{text}");
    }
}

#[test]
fn plpgsql_bodies() {
    use Effects as E;
    let askable = E::UNKNOWN.without(E::LIBRARY).without(E::RANDOM);
    for (body, expected) in [
        ("begin return 1; end", E::NONE),
        ("begin listen x; end", E::LISTEN),
        ("begin if a then listen x; end if; end", E::LISTEN),
        ("declare x int := 1; y text default 'a'; begin x := 2; y = 'b'; x.a := 3; x[1] := 3; end;", E::NONE),
        ("declare x int := nextval('s'); begin null; end;", E::SEQUENCE),
        ("#variable_conflict use_column\nbegin <<a>> loop exit a when true; end loop a; end", E::NONE),
        ("begin start := pg_advisory_lock(1); end", E::LOCK),
        ("begin comment := 1; \"Start\" := 1; end", E::NONE),
        ("begin x := case when a then b else c end; end", E::NONE),
        ("begin case a when 1 then listen x; else null; end case; listen y; end", E::LISTEN),
        (
            "begin insert into t values (1) returning a into temp; close c; select a into b from c; end",
            E::NONE,
        ),
        ("begin for r in select * from t loop perform pg_advisory_lock(r.a); end loop; end", E::LOCK),
        ("begin exception when others then listen x; end", E::LISTEN),
        ("begin set local a.b = 1; commit; set work_mem = '1MB'; end", E::SETTINGS),
        (
            "begin merge into t using s on a when matched then update set a = 1 when not matched then do nothing; end",
            E::NONE,
        ),
        ("begin dance; end", E::UNKNOWN),
        ("begin create temp table t (a int); end", E::TEMPORARY),
        ("begin execute 'select 1'; end", E::NONE),
        ("begin execute 'listen ' || x; end", E::LISTEN),
        ("begin execute x; end", E::UNKNOWN),
        ("begin execute 'insert into ' || quote_ident(a) || ' values ($1.*)' using new; end", E::NONE),
        ("begin execute 'insert into part_' || a || ' values (' || quote_literal(b) || ')'; end", E::NONE),
        ("begin execute 'insert into s.' || a || ' values (1)'; listen x; end", E::LISTEN),
        ("begin execute 'select * from t where ' || a; end", askable),
        ("begin execute format('select %I from %I.%s where a = %L', a, b, c, d) into x; end", E::NONE),
        ("begin execute format('select %I(1)', a); end", askable),
        ("begin execute format('select * from %I(1)', a); end", askable),
        ("begin execute format('%s', a); end", E::UNKNOWN),
        ("begin execute format(a, 'select 1'); end", E::UNKNOWN),
        (
            "begin for r in execute 'select pg_advisory_lock(1)' loop listen x; end loop; end",
            E::LOCK.with(E::LISTEN),
        ),
        ("begin return query execute E'select\\n1' using a; end", E::NONE),
        ("begin execute ('select ' || 'nextval(1)'); end", E::SEQUENCE),
    ] {
        assert_eq!(effects(&format!("do $$ {body} $$")), expected, "{body}");
        assert_eq!(effects(&format!("do '{}'", body.replace('\'', "''"))), expected, "{body}");
    }
    assert_eq!(effects("do language plperl $$ $$"), E::UNKNOWN);
}

#[test]
fn non_ascii_names() {
    let uses = NameEffects::always(Effects::LISTEN);
    let catalog = Catalog::new([("größe".as_bytes().into(), uses)].into());
    let latin = b"select gr\xf6\xdfe()";
    assert_eq!(analyse(latin, Some(&catalog)).effects, Effects::LISTEN);
    assert_eq!(analyse(b"select size()", Some(&catalog)).effects, Effects::NONE);
    assert_eq!(analyse(latin, Some(&Catalog::default())).effects, Effects::NONE);
}

#[test]
fn without_a_catalog() {
    for text in ["select 1", "select 'x' as null", "commit", "show x", "set local x = 1"] {
        assert_eq!(analyse(text.as_bytes(), None).effects, Effects::NONE, "{text}");
    }
    for text in ["select f()", "select a from t", "select 1 @ 2", "call p()", "insert into t values (1)"] {
        assert_eq!(analyse(text.as_bytes(), None).effects, Effects::UNKNOWN, "{text}");
    }
}

/// Fragments that matter to the lexer or parser, to be combined at random.
const PIECES: &[&str] = &[
    "select ",
    "set ",
    "local ",
    "a.b",
    "=",
    "set_config",
    "('a.b', 'x', true)",
    "($1, $2, false)",
    "listen x",
    ";",
    "'",
    "\\",
    "''",
    "e'",
    "u&'",
    "u&\"",
    "\"",
    "x'",
    "$$",
    "$a$",
    "$",
    "$1",
    "--",
    "\n",
    "/*",
    "*/",
    "(",
    ")",
    ",",
    "||",
    "do ",
    "begin ",
    "end",
    "execute ",
    "format(",
    "%I",
    "%s",
    "insert into ",
    "update ",
    "temp ",
    "create table ",
    "case ",
    "then ",
    "loop ",
    "nextval",
    "é",
    "1e5 ",
    ":=",
    "::text",
    "a_name_that_is_longer_than_any_that_postgresql_keeps_as_a_whole_in_its_catalogs",
    "language plpgsql ",
    "prepare transaction ",
];

proptest::proptest! {
    #[test]
    fn a_text_reads_the_same_wherever_it_is_cut(
        pieces in proptest::collection::vec(proptest::sample::select(PIECES), 0..30),
        cuts in proptest::collection::vec(1usize..20, 1..40),
    ) {
        let text = pieces.concat();
        let catalog = std::sync::Arc::new(Catalog::default());
        let mut reader = StreamingAnalyser::new(Some(std::sync::Arc::clone(&catalog)));
        let mut rest = text.as_bytes();
        for cut in cuts {
            let (piece, more) = rest.split_at(cut.min(rest.len()));
            reader.feed(piece);
            rest = more;
        }
        reader.feed(rest);
        proptest::prop_assert_eq!(reader.finish(), analyse(text.as_bytes(), Some(&catalog)), "{}", text);
    }
}

/// Deep nesting must neither overflow the stack nor stall the worker.
#[test]
fn nesting_and_names_are_bounded() {
    let nested: String = (0..10_000).map(|level| format!("do $a{level}$")).collect();
    assert_eq!(effects(&nested), Effects::UNKNOWN);
    let nested: String =
        (0..10_000).map(|level| format!("execute $a{level}$ do $b{level}$ begin ")).collect();
    assert_eq!(effects(&format!("do $$ begin {nested}")), Effects::UNKNOWN);
    let text: String = (0..30_000).map(|name| format!("set a.b{name} = 1;")).collect();
    let reading = analyse(text.as_bytes(), Some(&Catalog::default()));
    assert!(reading.effects.has(Effects::ANY_SETTING) && reading.settings.len() < 1000);
    assert!(reading.placeholders.len() < 1000 && mentioned(text.as_bytes()).len() < 1000);
    assert_eq!(effects("select isn_weak(true)"), Effects::UNKNOWN);
}
