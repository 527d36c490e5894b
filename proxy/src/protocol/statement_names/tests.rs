#![allow(clippy::unwrap_used)]
use super::*;
use crate::codec::reply::{begin, end};

fn message(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let mut out = Vec::new();
    let start = begin(&mut out, tag);
    parts.iter().for_each(|part| out.extend_from_slice(part));
    end(&mut out, start);
    out
}

/// Rewrites a client's messages and counts the Parse messages sent.
struct Session {
    naming: StatementNames,
    parses: u32,
}

impl Session {
    fn new(all: &Arc<StatementCache>) -> Session {
        Session { naming: StatementNames::new(Arc::clone(all)), parses: 0 }
    }

    fn send(&mut self, message: &[u8]) -> Vec<Vec<u8>> {
        let mut out = RewriteBuffer::default();
        let of = MessageToRewrite {
            seen: message,
            whole: true,
            parses: self.parses,
            begins: true,
            failed: false,
            in_block: false,
        };
        let mut bytes = match self.naming.rewrite(of, &mut out) {
            Some(rewritten) => {
                self.parses += u32::from(rewritten.parses);
                [&out.exchanges, &out.head, &message[rewritten.head..]].concat()
            }
            None => message.to_vec(),
        };
        self.parses += u32::from(message[0] == b'P');
        let mut sent = Vec::new();
        while !bytes.is_empty() {
            let length = u32::from_be_bytes(bytes[1..5].try_into().unwrap()) as usize + 1;
            sent.push(bytes.drain(..length).collect());
        }
        sent
    }

    fn tags(&mut self, message: &[u8]) -> String {
        self.send(message).iter().map(|m| m[0] as char).collect()
    }
}

const SELECT: &[u8] = b"select 1\0\0\0";

fn name(serial: u64) -> Vec<u8> {
    format!("\u{1}q{serial:016x}\0").into_bytes()
}

#[test]
fn a_statement_goes_with_its_client_from_server_to_server() {
    let all = Arc::new(StatementCache::default());
    let mut a = Session::new(&all);
    assert_eq!(a.send(&message(b'P', &[b"s\0", SELECT])), [message(b'P', &[&name(0), SELECT])]);
    // Before its answer, in the same batch.
    let bind = message(b'B', &[b"\0s\0", b"rest"]);
    assert_eq!(a.send(&bind), [message(b'B', &[b"\0", &name(0), b"rest"])]);
    assert!(a.naming.parse_complete(0), "the client waits for it");
    a.naming.synced(1);
    let first = a.naming.detach();
    a.naming.attach(ServerStatements::default());
    let describe = message(b'D', &[b"Ss\0"]);
    let sent = [message(b'P', &[&name(1), SELECT]), message(b'D', &[b"S", &name(1)])];
    assert_eq!(a.send(&describe), sent);
    assert_eq!(a.send(&bind), [message(b'B', &[b"\0", &name(1), b"rest"])], "it is on its way");
    assert!(!a.naming.parse_complete(1), "the client has not asked for it");
    // Another client finds it there, under a name of its own, unless it has prepared it since.
    let mut b = Session::new(&all);
    b.send(&message(b'P', &[b"other\0", SELECT]));
    b.naming.parse_complete(0);
    b.naming.attach(first);
    assert_eq!(b.tags(&message(b'B', &[b"\0other\0"])), "PB");
    assert!(!b.naming.parse_complete(1));
    a.naming.attach(b.naming.detach());
    assert_eq!(a.tags(&bind), "B", "that of the other is newer");
    let none = message(b'B', &[b"\0none\0"]);
    assert_eq!(a.send(&none), [none]);
    assert_eq!(a.send(&message(b'C', &[b"Ss\0"])), [message(b'C', &[b"S\x01q\0"])], "others use it");
    assert_eq!(a.send(&bind), std::slice::from_ref(&bind), "the server says that there is none");
    assert_eq!(a.tags(&message(b'E', &[b"\0", &[0; 4]])), "E");
}

#[test]
fn nobody_gets_the_unnamed_statement_of_another() {
    let all = Arc::new(StatementCache::default());
    let mut a = Session::new(&all);
    let (parse, bind) = (message(b'P', &[b"\0", SELECT]), message(b'B', &[b"\0\0", &[0; 6]]));
    let refused = [message(b'B', &[b"\0\x01q\0", &[0; 6]])];
    assert_eq!(a.send(&bind), refused, "it has none");
    assert_eq!((a.send(&parse), a.send(&bind)), (vec![parse.clone()], vec![bind.clone()]));
    assert!(a.naming.parse_complete(0));
    a.naming.attach(ServerStatements::default());
    assert_eq!(a.send(&bind), [parse.clone(), bind.clone()], "prepared again at another server");
    assert!(!a.naming.parse_complete(1));
    assert_eq!(a.tags(&bind), "B");
    // A failed Parse may leave another client's statement in place.
    a.send(&parse);
    a.naming.synced(3);
    assert_eq!(a.send(&bind), refused);
    // A query ends it.
    a.send(&parse);
    a.naming.parse_complete(3);
    assert_eq!(a.tags(&message(b'Q', &[b"select 2\0"])), "Q");
    assert_eq!(a.send(&bind), refused);
}

#[test]
fn what_failed_is_not_there() {
    let all = Arc::new(StatementCache::default());
    let mut a = Session::new(&all);
    a.send(&message(b'P', &[b"s\0", b"select nonsense\0\0\0"]));
    let told = [b"\"", &name(0)[..NAME_BYTES], b"\" does not exist"].concat();
    assert_eq!(a.naming.in_names_of_client(&told), None);
    // Sent before the Parse had an answer.
    a.send(&message(b'B', &[b"\0s\0", b"rest"]));
    assert_eq!(a.naming.in_names_of_client(&told).unwrap(), b"\"s\" does not exist");
    a.send(&message(b'P', &[b"t\0", SELECT]));
    a.naming.synced(2);
    for statement in [b"s", b"t"] {
        let bind = message(b'B', &[b"\0", statement, b"\0"]);
        assert_eq!(a.send(&bind), [bind]);
    }
    // Preparing an existing statement again fails.
    a.send(&message(b'P', &[b"t\0", SELECT]));
    assert!(a.naming.parse_complete(2));
    a.naming.attach(ServerStatements::default());
    assert_eq!(a.tags(&message(b'B', &[b"\0t\0"])), "PB");
    a.naming.synced(4);
    assert_eq!(a.tags(&message(b'B', &[b"\0t\0"])), "PB", "the next use finds out again");
}

#[test]
fn sql_may_name_what_the_protocol_has_prepared() {
    let all = Arc::new(StatementCache::default());
    let mut a = Session::new(&all);
    for (number, statement) in [b"s", b"t"].into_iter().enumerate() {
        a.send(&message(b'P', &[statement, b"\0select ", statement, b"\0\0\0"]));
        a.naming.parse_complete(number as u32);
    }
    let query = |text: &[u8]| message(b'Q', &[text, b"\0"]);
    let ours = |serial| name(serial).strip_suffix(b"\0").unwrap().to_vec();
    let renamed = [&b"/* x */ execute \""[..], &ours(0), b"\"; select 's'"].concat();
    assert_eq!(a.send(&query(b"/* x */ execute s; select 's'")), [query(&renamed)]);
    a.naming.attach(ServerStatements::default());
    assert_eq!(a.tags(&query(b"explain execute t")), "PSQ", "it is prepared before");
    assert_eq!(a.tags(&query(b"DEALLOCATE t; select 1")), "Q");
    a.naming.complete(b"DEALLOCATE");
    assert_eq!(a.send(&query(b"DEALLOCATE t")), [query(b"DEALLOCATE t")], "it does not exist");
    assert_eq!(a.naming.len(), 1);
}

#[test]
fn a_statement_keeps_the_style_of_its_client() {
    let style = |dates: &[u8]| {
        let mut params = crate::protocol::params::Params::default();
        params.set(b"DateStyle", dates);
        ReadingStyle::of(&params)
    };
    let all = Arc::new(StatementCache::default());
    let (mut a, mut b) = (Session::new(&all), Session::new(&all));
    let day = message(b'P', &[b"day\0", b"select '03/04/2024'::date\0\0\0"]);
    let bind = message(b'B', &[b"\0day\0", b"rest"]);
    a.naming.set_plan_settings(&SessionSettings::default(), &style(b"ISO, DMY"));
    b.naming.set_plan_settings(&SessionSettings::default(), &style(b"ISO, MDY"));
    for session in [&mut a, &mut b] {
        session.send(&day);
        session.naming.parse_complete(0);
    }
    let server = a.naming.detach();
    b.naming.attach(server);
    assert_eq!(b.tags(&bind), "PB", "that of the other reads the date in another way");
    // Its own style has changed since.
    a.naming.attach(ServerStatements::default());
    a.naming.set_plan_settings(&SessionSettings::default(), &style(b"ISO, MDY"));
    let sent = a.send(&bind);
    let tags: String = sent.iter().map(|message| message[0] as char).collect();
    assert_eq!(tags, "QPSQB");
    assert!(sent[0].windows(8).any(|w| w == b"ISO, DMY") && sent[3].windows(8).any(|w| w == b"ISO, MDY"));
    assert_eq!(a.tags(&bind), "B");
}
