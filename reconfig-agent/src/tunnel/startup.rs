//! The first packet of a connection. Pure.
//!
//! A connection begins with an untyped packet (PostgreSQL documentation, "StartupMessage"): length, code,
//! then pairs of zero-terminated strings. The tunnel checks it but never forwards it. The primary's end
//! builds a new one from the replica's id ([`write()`]). PostgreSQL counts any standby with a listed
//! `application_name` as synchronous, so a standby must not choose its own.

use super::handshake::TunnelPurpose;
use quorate_model::ReplicaId;
use quorate_pg_wire::{PROTOCOL_3_0, error_field, error_response, startup_message, startup_parameters};
use std::io;

/// The name that PostgreSQL's libraries look for in a socket directory.
pub const SOCKET_NAME: &str = ".s.PGSQL.5432";

/// The replication role, which is each instance's only superuser.
pub const REPLICATION_USER: &str = "quorate";
/// The role of a rewind: it may read files of the data directory and has no other right.
pub const REWIND_USER: &str = "quorate_rewind";

const CANCEL_REQUEST: u32 = 80_877_102;
const SSL_REQUEST: u32 = 80_877_103;
const GSSENC_REQUEST: u32 = 80_877_104;

/// What a connection asks for first.
#[derive(Debug, PartialEq, Eq)]
pub enum StartupRequest {
    /// SSLRequest or GSSENCRequest: answered with 'N', another request follows.
    Encryption,
    /// CancelRequest: has no answer.
    Cancel,
    Open(TunnelPurpose),
}

/// Why a connection is refused. The client receives the text.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartupError {
    #[error("invalid length of startup packet")]
    Length,
    #[error("invalid startup packet layout")]
    Layout,
    #[error("unsupported frontend protocol {0}.{1}: the replication tunnel speaks 3.0")]
    Protocol(u16, u16),
    #[error("the replication tunnel takes connections of physical replication and of pg_rewind only")]
    NotReplication,
}

impl StartupError {
    pub fn sqlstate(&self) -> &'static str {
        match self {
            StartupError::Length | StartupError::Layout => "08P01",
            StartupError::Protocol(..) => "0A000",
            StartupError::NotReplication => "28000",
        }
    }
}

/// Reads a packet without its length word.
pub fn read(body: &[u8]) -> Result<StartupRequest, StartupError> {
    let (code, parameters) = body.split_first_chunk::<4>().ok_or(StartupError::Layout)?;
    match u32::from_be_bytes(*code) {
        PROTOCOL_3_0 => read_parameters(parameters),
        SSL_REQUEST | GSSENC_REQUEST => Ok(StartupRequest::Encryption),
        CANCEL_REQUEST => Ok(StartupRequest::Cancel),
        other => Err(StartupError::Protocol((other >> 16) as u16, other as u16)),
    }
}

fn read_parameters(parameters: &[u8]) -> Result<StartupRequest, StartupError> {
    let mut physical = None;
    let mut application: &[u8] = b"";
    for (name, value) in startup_parameters(parameters).ok_or(StartupError::Layout)? {
        match name {
            // "database" would be a logical connection, which runs any SQL.
            b"replication" => physical = Some(matches!(value, b"true" | b"on" | b"yes" | b"1")),
            b"application_name" => application = value,
            _ => {}
        }
    }
    let is = |name: &str| application == name.as_bytes();
    match physical {
        Some(true) if is(TunnelPurpose::COPY_APPLICATION) => Ok(StartupRequest::Open(TunnelPurpose::Copy)),
        Some(true) => Ok(StartupRequest::Open(TunnelPurpose::Stream)),
        None if is(TunnelPurpose::REWIND_APPLICATION) => Ok(StartupRequest::Open(TunnelPurpose::Rewind)),
        _ => Err(StartupError::NotReplication),
    }
}

/// Builds the packet for the primary. Only the purpose comes from the standby's packet.
pub fn write(replica: ReplicaId, purpose: TunnelPurpose, maintenance_database: &str) -> io::Result<Vec<u8>> {
    let name = purpose.application_name(replica);
    let parameters = match purpose {
        TunnelPurpose::Stream | TunnelPurpose::Copy => [("user", REPLICATION_USER), ("replication", "true")],
        TunnelPurpose::Rewind => [("user", REWIND_USER), ("database", maintenance_database)],
    };
    startup_message(parameters.into_iter().chain([("application_name", name.as_str())]))
}

/// A FATAL ErrorResponse: the connection ends after it.
pub fn fatal(sqlstate: &str, message: &str) -> Vec<u8> {
    error_response("FATAL", sqlstate, message)
}

/// SQLSTATE and text of the body of an ErrorResponse, as far as it can be read.
pub fn explain(body: &[u8]) -> String {
    let sqlstate = error_field(body, b'C').unwrap_or_default();
    let message = error_field(body, b'M').unwrap_or_default();
    format!("{sqlstate} {message}").trim().to_owned()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn packet(code: u32, parameters: &[(&str, &str)]) -> Vec<u8> {
        let mut body = code.to_be_bytes().to_vec();
        for (key, value) in parameters {
            body.extend_from_slice(format!("{key}\0{value}\0").as_bytes());
        }
        body.push(0);
        body
    }

    #[test]
    fn walreceiver_base_backup_and_rewind_pass() {
        let walreceiver = packet(
            PROTOCOL_3_0,
            &[
                ("user", "root"),
                ("database", "replication"),
                ("replication", "true"),
                ("application_name", "r1"),
            ],
        );
        assert_eq!(read(&walreceiver), Ok(StartupRequest::Open(TunnelPurpose::Stream)));
        let backup = packet(PROTOCOL_3_0, &[("replication", "true"), ("application_name", "pg_basebackup")]);
        assert_eq!(read(&backup), Ok(StartupRequest::Open(TunnelPurpose::Copy)));
        let rewind = packet(PROTOCOL_3_0, &[("user", "quorate"), ("application_name", "pg_rewind")]);
        assert_eq!(read(&rewind), Ok(StartupRequest::Open(TunnelPurpose::Rewind)));
        let nameless = packet(PROTOCOL_3_0, &[("replication", "1"), ("application_name", "")]);
        assert_eq!(read(&nameless), Ok(StartupRequest::Open(TunnelPurpose::Stream)));
    }

    #[test]
    fn everything_else_does_not() {
        for value in ["database", "false", "off", "", "0"] {
            let body = packet(PROTOCOL_3_0, &[("user", "quorate"), ("replication", value)]);
            assert_eq!(read(&body), Err(StartupError::NotReplication), "replication={value}");
        }
        assert_eq!(read(&packet(PROTOCOL_3_0, &[("user", "quorate")])), Err(StartupError::NotReplication));
        let logical = packet(PROTOCOL_3_0, &[("replication", "database"), ("application_name", "pg_rewind")]);
        assert_eq!(read(&logical), Err(StartupError::NotReplication));
        assert_eq!(read(&packet(PROTOCOL_3_0, &[])), Err(StartupError::NotReplication));
        assert_eq!(read(&packet((3 << 16) | 2, &[])), Err(StartupError::Protocol(3, 2)));
        assert_eq!(read(&packet(2 << 16, &[])), Err(StartupError::Protocol(2, 0)));
        assert_eq!(read(&SSL_REQUEST.to_be_bytes()), Ok(StartupRequest::Encryption));
        assert_eq!(read(&GSSENC_REQUEST.to_be_bytes()), Ok(StartupRequest::Encryption));
        assert_eq!(read(&packet(CANCEL_REQUEST, &[])), Ok(StartupRequest::Cancel));
    }

    #[test]
    fn broken_packets_are_errors_at_every_cut() {
        let whole = packet(PROTOCOL_3_0, &[("replication", "true"), ("application_name", "x")]);
        for cut in 0..whole.len() {
            assert!(read(&whole[..cut]).is_err(), "cut at {cut}");
        }
    }

    #[test]
    fn what_it_writes_it_reads() {
        for purpose in [TunnelPurpose::Stream, TunnelPurpose::Copy, TunnelPurpose::Rewind] {
            let packet = write(ReplicaId(42), purpose, "postgres").unwrap();
            let (word, body) = packet.split_first_chunk::<4>().unwrap();
            assert_eq!(quorate_pg_wire::startup_body_length(*word), Ok(body.len()));
            // The tunnel recognizes a rewind by its application name, and replaces that name.
            assert_eq!(read(body).is_ok(), purpose != TunnelPurpose::Rewind);
            let text = String::from_utf8_lossy(body).into_owned();
            assert!(
                text.contains(&format!("application_name\0{}\0", purpose.application_name(ReplicaId(42))))
            );
        }
        let error = fatal("57P03", "not yet");
        assert_eq!(error.len(), 1 + u32::from_be_bytes(error[1..5].try_into().unwrap()) as usize);
        assert_eq!(explain(&error[5..]), "57P03 not yet");
    }
}
