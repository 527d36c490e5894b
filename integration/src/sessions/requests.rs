//! Request generators. Each request is one write by one client. Invalid requests are useful too, as plain
//! PostgreSQL defines the expected error.

use super::program::{ProgramMessage, Segment};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::collections::BTreeSet;

/// The generator's model of a client.
#[derive(Clone, Debug, Default)]
pub struct ClientModel {
    pub client: usize,
    /// The pool is too small for every client to pin a backend.
    pub tight: bool,
    /// The client uses transaction pooling.
    pub shares: bool,
    /// The client has a reading session.
    pub is_reading: bool,
    /// The client has made a request.
    pub has_begun: bool,
    /// It may have a transaction open.
    pub block: bool,
    /// It may have state that pins its backend.
    pub pinned: bool,
    /// It may call `lastval` or `currval`; its next insert then pins its backend.
    pub asks_last: bool,
    /// The few protocol-level statements of this program, so that each is bound often.
    pub statements: Vec<usize>,
    /// Those that it has prepared.
    pub prepared: BTreeSet<&'static str>,
    /// Its open transaction may have a lock that would block a migration.
    pub blocks_migrations: bool,
    /// It has prepared a statement with a date in it.
    pub prepares_dates: bool,
    /// It has changed where names are looked up, by the setting or by its first temporary table.
    pub moves_path: bool,
}

/// A read-only transaction on a primary allows the first four, unlike a secondary or a reading session. The last would
/// fail within its block, and keep a backend.
const NOT_FOR_READERS: [&str; 5] = ["LISTEN ", "NOTIFY", "pg_notify", "try_advisory", "BEGIN; INSERT"];

impl ClientModel {
    /// False once the client has done both. PostgreSQL then reads the date anew, under whatever DateStyle is in force,
    /// and Quorate does not follow that (docs/connect.md). Also false for what a reader must leave out.
    pub fn stays_comparable_after(&mut self, request: &GeneratedRequest) -> bool {
        for message in request.segments.iter().flat_map(|segment| &segment.messages) {
            let (text, is_kept) = match message {
                ProgramMessage::Query(text) => (text.clone(), text.starts_with("PREPARE")),
                ProgramMessage::Parse { name, text } => (text.clone(), !name.is_empty()),
                ProgramMessage::Bind { values, .. } => (values.concat(), false),
                _ => continue,
            };
            if self.is_reading && NOT_FOR_READERS.iter().any(|words| text.contains(words)) {
                return false;
            }
            self.prepares_dates |= is_kept && text.contains("::date");
            self.moves_path |= text.contains("CREATE TEMP")
                || text.contains("search_path") && !text.contains("current_setting");
        }
        !(self.prepares_dates && self.moves_path)
    }
}

#[derive(Clone, Debug, Default)]
pub struct GeneratedRequest {
    pub segments: Vec<Segment>,
    pub refusable: bool,
}

impl From<Segment> for GeneratedRequest {
    fn from(segment: Segment) -> GeneratedRequest {
        GeneratedRequest { segments: vec![segment], refusable: false }
    }
}

/// Picks a program's statements.
pub fn statements(random: &mut StdRng) -> Vec<usize> {
    rand::seq::index::sample(random, STATEMENTS.len(), 4).into_vec()
}

/// Generates a request. The last argument is the step's number.
pub type RequestMaker = fn(&mut StdRng, &mut ClientModel, usize) -> GeneratedRequest;

/// Names and values for SET; `{c}` is the client.
const SETTINGS: [(&str, &[&str]); 10] = [
    ("app.tenant", &["'c{c}'", "'d{c}'"]),
    ("DateStyle", &["'ISO, DMY'", "'ISO, MDY'", "'SQL, DMY'", "'German'"]),
    ("TimeZone", &["'UTC'", "'Asia/Tokyo'", "'America/New_York'"]),
    ("IntervalStyle", &["'postgres'", "'iso_8601'", "'sql_standard'"]),
    ("search_path", &["north, public", "south, public", "public"]),
    ("standard_conforming_strings", &["off", "on"]),
    ("client_encoding", &["'LATIN1'", "'UTF8'"]),
    ("work_mem", &["'5MB'", "'7MB'"]),
    ("extra_float_digits", &["0", "3"]),
    ("bytea_output", &["'escape'", "'hex'"]),
];

/// Names, texts, and what is bound: `{c}` is the client, `{m}` the step.
const STATEMENTS: [(&str, &str, &[&str]); 13] = [
    ("become", "SELECT set_config('app.tenant', $1, false)", &["c{c}", "d{c}"]),
    ("become2", "SELECT become($1)", &["f{c}", "c{c}"]),
    ("set", "SELECT set_config($1, 'd{c}', false)", &["app.tenant"]),
    ("style", "SELECT set_config('DateStyle', $1, false)", &["ISO, DMY", "ISO, MDY", "German"]),
    ("read", "SELECT string_agg(tenant, ',' ORDER BY tenant) FROM invoice", &[]),
    ("who", "SELECT current_setting('app.tenant', true)", &[]),
    ("day", "SELECT '03/04/2024'::date", &[]),
    ("place", "SELECT name FROM place", &[]),
    ("write", "INSERT INTO entry VALUES ($1, 'bound')", &["{m}"]),
    ("order", "INSERT INTO orders (step) VALUES ($1)", &["{m}"]),
    ("last", "SELECT (SELECT step FROM numbered WHERE id = lastval())", &[]),
    ("visit", "INSERT INTO visit VALUES ({m}, $1)", &["t{c}"]),
    ("shelf", "SELECT name FROM shelf", &[]),
];

/// Queries that would reveal state leaked from another session.
const PROBES: [&str; 11] = [
    "SELECT string_agg(tenant, ',' ORDER BY tenant) FROM invoice",
    "SELECT current_setting('app.tenant', true), current_setting('app.reader', true)",
    "SELECT '03/04/2024'::date, '2024-03-04 05:06:07+00'::timestamptz, '1 day 02:03:04'::interval",
    "SELECT 'a\\\\b', chr(233), '\\x6100'::bytea, 0.1::float8 + 0.2::float8",
    "SELECT name FROM place",
    "SELECT current_user, current_setting('work_mem'), current_setting('search_path')",
    "SHOW DateStyle; SHOW TimeZone; SHOW IntervalStyle; SHOW client_encoding",
    "SELECT name FROM pg_prepared_statements WHERE from_sql ORDER BY name",
    "SELECT channel FROM pg_listening_channels() channel ORDER BY channel",
    "SELECT name FROM pg_cursors WHERE name <> '' ORDER BY name",
    "SELECT count(*) FROM mine",
];

fn pick<T: Copy>(random: &mut StdRng, all: &[T]) -> T {
    *all.choose(random).unwrap_or(&all[0])
}

fn filled(text: &str, client: usize, mark: usize) -> String {
    text.replace("{c}", &client.to_string()).replace("{m}", &mark.to_string())
}

/// One of these texts, as a Query.
fn one_of(random: &mut StdRng, hand: &ClientModel, mark: usize, texts: &[&str]) -> GeneratedRequest {
    Segment::query(filled(pick(random, texts), hand.client, mark)).into()
}

pub fn setting(random: &mut StdRng, hand: &mut ClientModel, mark: usize) -> GeneratedRequest {
    let (name, values) = pick(random, &SETTINGS);
    let value = filled(pick(random, values), hand.client, mark);
    let quoted = if value.contains('\'') { value.clone() } else { format!("'{value}'") };
    let text = match random.random_range(0..if hand.tight { 10 } else { 11 }) {
        0..4 => format!("SET {name} = {value}"),
        4 => format!("SET LOCAL {name} = {value}"),
        5 => format!("RESET {name}"),
        6 => format!("SET {name} TO DEFAULT"),
        7 => format!("SELECT set_config('{name}', {quoted}, false)"),
        8 => format!("SELECT set_config('{name}', {quoted}, true)"),
        9 => format!("UPDATE pg_settings SET setting = {quoted} WHERE name = '{name}'"),
        _ => {
            let text = "SELECT set_config($1, $2, false)".to_owned();
            let values = vec![(*name).to_owned(), quoted.trim_matches('\'').to_owned()];
            return once(text, values).into();
        }
    };
    Segment::query(text).into()
}

fn once(text: String, values: Vec<String>) -> Segment {
    let name = String::new();
    Segment::batch([
        ProgramMessage::Parse { name: name.clone(), text },
        ProgramMessage::Bind { name, values, is_binary: false },
        ProgramMessage::Execute,
    ])
}

pub fn probe(random: &mut StdRng, hand: &mut ClientModel, mark: usize) -> GeneratedRequest {
    let text = filled(pick(random, &PROBES), hand.client, mark);
    let simple = text.contains(';') || random.random_bool(0.6);
    if simple { Segment::query(text).into() } else { once(text, Vec::new()).into() }
}

/// Precedes `pg_is_in_recovery()` in a row. What follows it is counted, and not compared.
pub const IN_RECOVERY: &str = "in recovery: ";

/// Reads what the other clients have committed.
pub fn fresh_read(random: &mut StdRng) -> GeneratedRequest {
    let text = format!(
        "SELECT count(*), max(step), (SELECT max(step) FROM numbered), '{IN_RECOVERY}' || pg_is_in_recovery() FROM entry"
    );
    if random.random_bool(0.5) { Segment::query(text).into() } else { once(text, Vec::new()).into() }
}

/// A protocol-level statement that is prepared once and bound repeatedly.
pub fn bound(random: &mut StdRng, hand: &mut ClientModel, mark: usize) -> GeneratedRequest {
    batch_of(random, hand, mark).into()
}

fn batch_of(random: &mut StdRng, hand: &mut ClientModel, mark: usize) -> Segment {
    let (mut name, mut text, mut values) = STATEMENTS[pick(random, &hand.statements)];
    if hand.tight && name == "set" || !hand.asks_last && name == "last" {
        // These statements could pin the backend.
        (name, text, values) = STATEMENTS[0];
    }
    let mut asks = Vec::new();
    let own = |text: &str| filled(text, hand.client, mark);
    if !hand.prepared.contains(name) {
        asks.push(ProgramMessage::Parse { name: (*name).to_owned(), text: own(text) });
        asks.push(ProgramMessage::Describe((*name).to_owned()));
    }
    let values = values.choose(random).map(|value| own(value));
    asks.push(ProgramMessage::Bind {
        name: (*name).to_owned(),
        values: values.into_iter().collect(),
        is_binary: false,
    });
    asks.push(ProgramMessage::Execute);
    hand.prepared.insert(name);
    Segment::batch(asks)
}

/// Several batches, or several statements in one, before the first answer is read.
pub fn pipeline(random: &mut StdRng, hand: &mut ClientModel, mark: usize) -> GeneratedRequest {
    let statements = hand.statements.clone();
    if hand.shares {
        // After a pipelined change of DateStyle, a backend may re-parse a statement in the new style
        // (docs/connect.md).
        hand.statements.retain(|statement| STATEMENTS[*statement].0 != "style");
    }
    let mut segments: Vec<Segment> =
        (0..random.random_range(2..5)).map(|_| batch_of(random, hand, mark)).collect();
    hand.statements = statements;
    if random.random_bool(0.5) {
        segments = vec![Segment::joined(segments)];
    }
    GeneratedRequest { segments, refusable: false }
}

pub fn deallocate(random: &mut StdRng, hand: &mut ClientModel, _: usize) -> GeneratedRequest {
    let Some(name) = hand.prepared.iter().copied().nth(random.random_range(0..hand.prepared.len().max(1)))
    else {
        return Segment::query("DEALLOCATE PREPARE nothing").into();
    };
    if random.random_bool(0.3) {
        hand.prepared.clear();
        return Segment::query(pick(random, &["DEALLOCATE ALL", "/* x */ DEALLOCATE ALL; SELECT 1"])).into();
    }
    hand.prepared.remove(name);
    // A reserved word needs quotes.
    let quoted = if name == "order" { "\"order\"" } else { name };
    match random.random_range(0..4) {
        0 => Segment::query(format!("DEALLOCATE {quoted}")),
        1 => Segment::query(format!("/* x */ DEALLOCATE {quoted}")),
        2 => Segment::query(format!("SELECT 1; DEALLOCATE PREPARE {quoted}")),
        _ => Segment::batch([ProgramMessage::Close(name.to_owned())]),
    }
    .into()
}

/// SQL EXECUTE of a protocol-level statement.
pub fn execute_bound(random: &mut StdRng, hand: &mut ClientModel, mark: usize) -> GeneratedRequest {
    one_of(
        random,
        hand,
        mark,
        &["EXECUTE day", "EXECUTE become('c{c}')", "EXECUTE read", "EXECUTE write({m})"],
    )
}

pub fn write(random: &mut StdRng, hand: &mut ClientModel, mark: usize) -> GeneratedRequest {
    one_of(
        random,
        hand,
        mark,
        &[
            "INSERT INTO entry VALUES ({m}, 'one') RETURNING step",
            "INSERT INTO entry VALUES ({m}, to_char('03/04/2024'::date, 'YYYY-MM-DD'))",
            "INSERT INTO visit VALUES ({m}, 't{c}')",
            "INSERT INTO entry VALUES ({m}, 'a'); INSERT INTO entry VALUES ({m}, 'b')",
            "INSERT INTO entry VALUES ({m}, 'a'); SELECT 1/0; INSERT INTO entry VALUES ({m}, 'b')",
        ],
    )
}

/// Setting changes that are invisible in the query text or mixed with other commands.
pub fn hidden(random: &mut StdRng, hand: &mut ClientModel, mark: usize) -> GeneratedRequest {
    one_of(
        random,
        hand,
        mark,
        &[
            "DO $$ BEGIN PERFORM set_config('app.tenant', 'd{c}', false); END $$",
            "DO $$ BEGIN EXECUTE 'SET DateStyle = ''ISO, DMY'''; END $$",
            "SELECT become('f{c}')",
            "SELECT tenant FROM successor",
            "SELECT name FROM shelf",
            "SET app.tenant = 'c{c}'; SELECT string_agg(tenant, ',' ORDER BY tenant) FROM invoice",
            "/* none */ SET app.tenant = 'd{c}'",
            "SELECT 1; SET DateStyle = 'ISO, DMY'; SELECT '03/04/2024'::date",
            "SET ROLE clerk",
            "RESET ROLE",
            "RESET ALL",
        ],
    )
}

pub fn sequence(random: &mut StdRng, hand: &mut ClientModel, mark: usize) -> GeneratedRequest {
    let texts = [
        "INSERT INTO orders (step) VALUES ({m})",
        "INSERT INTO orders (step) VALUES ({m})",
        "INSERT INTO bill (step) VALUES ({m})",
        "SELECT nextval('ticket') > 0",
        "SELECT (SELECT step FROM numbered WHERE id = lastval())",
        "SELECT (SELECT step FROM numbered WHERE id = lastval())",
        "SELECT (SELECT step FROM orders WHERE id = currval('orders_id_seq'))",
        "SELECT (SELECT step FROM bill WHERE id = currval(pg_get_serial_sequence('bill', 'id')))",
    ];
    // The first four only advance a sequence.
    let asked = if hand.asks_last { texts.len() } else { 4 };
    one_of(random, hand, mark, &texts[..asked])
}

pub fn copy(random: &mut StdRng, hand: &mut ClientModel, mark: usize) -> GeneratedRequest {
    let client = hand.client;
    let (text, copy) = match random.random_range(0..4) {
        0 => ("COPY entry FROM STDIN".to_owned(), format!("{mark}\tcopied {client}\n{mark}\tagain\n")),
        1 => ("COPY entry FROM STDIN".to_owned(), "no number\twrong\n".to_owned()),
        2 => ("COPY (SELECT '03/04/2024'::date, name FROM place) TO STDOUT".to_owned(), String::new()),
        _ => ("COPY (SELECT tenant FROM invoice ORDER BY 1) TO STDOUT".to_owned(), String::new()),
    };
    GeneratedRequest { segments: vec![Segment { copy, ..Segment::query(text) }], refusable: false }
}

pub fn notify(random: &mut StdRng, hand: &mut ClientModel, mark: usize) -> GeneratedRequest {
    one_of(
        random,
        hand,
        mark,
        &["NOTIFY jobs, '{m}'", "SELECT pg_notify('jobs', '{m}')", "NOTIFY news, '{m}'"],
    )
}

/// Texts that only look like state changes.
pub fn alike(random: &mut StdRng, hand: &mut ClientModel, mark: usize) -> GeneratedRequest {
    one_of(
        random,
        hand,
        mark,
        &[
            "INSERT INTO entry VALUES ({m}, 'SET synchronous_commit = off')",
            "INSERT INTO entry VALUES ({m}, 'DISCARD ALL; SET app.tenant = 1')",
            "SELECT 'SET synchronous_commit = off', $$DISCARD ALL$$ /* SET ROLE clerk */ -- LISTEN jobs",
            "SELECT 1 AS \"set_config\", 'PREPARE one AS SELECT 1'",
            "SET synchronous_commit = on",
        ],
    )
}

pub fn refused(random: &mut StdRng, hand: &mut ClientModel, mark: usize) -> GeneratedRequest {
    let phrase = one_of(
        random,
        hand,
        mark,
        &["SET synchronous_commit = off", "SELECT set_config('synchronous_commit', lower('OFF'), false)"],
    );
    GeneratedRequest { refusable: true, ..phrase }
}

/// LISTEN pins a pooled backend, as do the next two generators.
pub fn listen(random: &mut StdRng, hand: &mut ClientModel, mark: usize) -> GeneratedRequest {
    hand.pinned = true;
    one_of(
        random,
        hand,
        mark,
        &[
            "LISTEN jobs",
            "LISTEN news; SELECT 1",
            "DO $$ BEGIN EXECUTE 'LISTEN jobs'; END $$",
            "UNLISTEN jobs",
        ],
    )
}

/// Statements that SQL prepares.
pub fn prepare(random: &mut StdRng, hand: &mut ClientModel, mark: usize) -> GeneratedRequest {
    hand.pinned = true;
    one_of(
        random,
        hand,
        mark,
        &[
            "PREPARE one AS SELECT {m}",
            "PREPARE one AS SELECT {m}; PREPARE two AS SELECT '03/04/2024'::date",
            "EXECUTE one",
            "EXECUTE two",
            "DEALLOCATE one",
            "PREPARE pay AS INSERT INTO entry VALUES ($1, 'paid'); EXECUTE pay({m})",
            "EXECUTE pay({m})",
        ],
    )
}

/// The lock for which all clients compete.
pub const SHARED_LOCK: &str = "advisory_lock(7)";

/// State that cannot move to another backend.
pub fn hold(random: &mut StdRng, hand: &mut ClientModel, mark: usize) -> GeneratedRequest {
    hand.pinned = true;
    one_of(
        random,
        hand,
        mark,
        &[
            "CREATE TEMP TABLE mine (id int)",
            "CREATE TEMP TABLE mine AS SELECT 1 AS id",
            "INSERT INTO mine VALUES ({m})",
            "DROP TABLE mine",
            "SELECT pg_try_advisory_lock(7)",
            "SELECT pg_advisory_unlock(7)",
            "SELECT pg_try_advisory_lock({c})",
            "DECLARE kept CURSOR WITH HOLD FOR SELECT generate_series(1, 9)",
            "FETCH 2 FROM kept",
            "CLOSE kept",
            "DISCARD ALL",
        ],
    )
}

/// Statements slow enough for a fault to hit them.
pub fn slow(random: &mut StdRng, hand: &mut ClientModel, mark: usize) -> GeneratedRequest {
    if hand.is_reading {
        let texts =
            ["SELECT 'slow' FROM pg_sleep(0.4)", "SELECT 1; SELECT count(*) FROM entry, pg_sleep(0.4)"];
        return one_of(random, hand, mark, &texts);
    }
    one_of(
        random,
        hand,
        mark,
        &[
            "INSERT INTO entry SELECT {m}, 'slow' FROM pg_sleep(0.4)",
            "SELECT 'slow' FROM pg_sleep(0.4)",
            "SELECT 1; INSERT INTO entry SELECT {m}, 'second' FROM pg_sleep(0.4)",
            "WITH late AS (INSERT INTO late VALUES ({m})) INSERT INTO entry VALUES ({m}, 'late')",
            "BEGIN; INSERT INTO late VALUES ({m}); INSERT INTO entry VALUES ({m}, 'late'); COMMIT",
        ],
    )
}
