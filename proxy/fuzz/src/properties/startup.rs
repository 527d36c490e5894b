//! Any startup packet is parsed within its limits, and an accepted one survives re-encoding.

use crate::codec::balancer;
use crate::codec::startup::{
    MAX_STARTUP_BYTES, Packet, SECRET_BYTES, body_length, cancel_request, parse, startup_message,
};

/// Reference parser for the NUL-terminated names and values after the version.
fn reference_parse(body: &[u8]) -> Vec<(String, String)> {
    let strings: Vec<&[u8]> = body.split(|byte| *byte == 0).collect();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    // A name that is not UTF-8 is escaped as PostgreSQL does.
    let value = |name: &[u8], bytes: &[u8]| match std::str::from_utf8(bytes) {
        Err(_) if name == b"application_name" => {
            bytes.iter().map(|b| if b.is_ascii() { char::from(*b) } else { '?' }).collect()
        }
        _ => text(bytes),
    };
    let pairs = strings.as_chunks::<2>().0.iter().take_while(|pair| !pair[0].is_empty());
    pairs.map(|pair| (text(pair[0]), value(pair[0], pair[1]))).collect()
}

/// The input as what follows a balancer's signature.
fn as_balancer_header(input: &[u8]) {
    let header = [&balancer::SIGNATURE[..], input].concat();
    let Some((head, rest)) = header.split_first_chunk() else { return };
    let Some(body) = balancer::body_bytes(head).and_then(|bytes| rest.get(..bytes)) else { return };
    assert!(body.len() <= balancer::MAX_BODY_BYTES);
    assert!(balancer::client(head, body).is_none() || body.len() >= 12);
}

pub fn check(input: &[u8]) {
    as_balancer_header(input);
    let Some((length, rest)) = input.split_first_chunk::<4>() else { return };
    let Ok(body) = body_length(*length) else { return };
    assert!((4..=MAX_STARTUP_BYTES - 4).contains(&body), "{body}");
    let Some(body) = rest.get(..body) else { return };
    match parse(body) {
        Ok(Packet::Startup(startup)) => {
            assert!(!startup.user.is_empty() && !startup.database.is_empty());
            let said = reference_parse(&body[4..]);
            let last = |name: &str| said.iter().rfind(|(n, _)| n == name).map(|(_, value)| value.as_str());
            assert_eq!(last("user"), Some(startup.user.as_str()));
            let database = last("database").filter(|name| !name.is_empty()).unwrap_or(&startup.user);
            assert_eq!(database, startup.database);
            let ours =
                |name: &str| matches!(name, "user" | "database" | "replication") || name.starts_with("_pq_.");
            let for_the_server: Vec<_> = said.iter().filter(|(name, _)| !ours(name)).cloned().collect();
            assert_eq!(startup.parameters, for_the_server);
            let again = startup_message(&startup.user, &startup.database, &startup.parameters);
            let Ok(Packet::Startup(same)) = parse(&again[4..]) else {
                panic!("{startup:?}: said again, unread")
            };
            assert_eq!(
                (&same.user, &same.database, &same.parameters),
                (&startup.user, &startup.database, &startup.parameters)
            );
        }
        Ok(Packet::Cancel { pid, secret }) => {
            assert!(SECRET_BYTES.contains(&secret.len()));
            assert_eq!(cancel_request(pid, &secret)[4..], *body, "a cancel request has one form");
        }
        Ok(Packet::Ssl | Packet::GssEnc) => {}
        Err(bad) => assert_eq!(bad.sqlstate().len(), 5),
    }
}
