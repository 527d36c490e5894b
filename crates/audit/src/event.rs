//! What the trail records.

use serde::{Deserialize, Serialize};
use std::fmt;

/// Each kind has its own files and share of the size limit, so a flood of one displaces no other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AuditKind {
    Change,
    OwnPassword,
    Refused,
    Read,
    Login,
    FailedLogin,
    Superuser,
    GrantedLogin,
    TenantDatabase,
    TenantRole,
}

impl AuditKind {
    pub const ALL: [AuditKind; 10] = [
        Self::Change,
        Self::OwnPassword,
        Self::Refused,
        Self::Read,
        Self::Login,
        Self::FailedLogin,
        Self::Superuser,
        Self::GrantedLogin,
        Self::TenantDatabase,
        Self::TenantRole,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Change => "change",
            Self::OwnPassword => "own_password",
            Self::Refused => "refused",
            Self::Read => "read",
            Self::Login => "login",
            Self::FailedLogin => "failed_login",
            Self::Superuser => "superuser",
            Self::GrantedLogin => "granted_login",
            Self::TenantDatabase => "tenant_database",
            Self::TenantRole => "tenant_role",
        }
    }

    pub fn named(name: &str) -> Option<AuditKind> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }

    pub(crate) fn share_percent(self) -> u64 {
        match self {
            Self::Change => 35,
            Self::Read | Self::Login | Self::Superuser | Self::TenantDatabase => 10,
            Self::OwnPassword | Self::Refused | Self::FailedLogin | Self::GrantedLogin | Self::TenantRole => {
                5
            }
        }
    }

    /// Whether repetitions of an event are counted instead of written one by one.
    pub(crate) fn is_counted(self) -> bool {
        matches!(self, Self::Refused | Self::Read | Self::Login | Self::FailedLogin)
    }
}

/// A text is empty where it does not apply.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AuditEvent {
    pub kind: AuditKind,
    pub operator: String,
    pub client: String,
    /// The port of a login, or a tenant's `server.database`.
    pub target: String,
    /// The PostgreSQL role that acted.
    pub role: String,
    pub session: Option<u64>,
    pub statement: String,
    pub outcome: String,
    /// The name of the grant by which the session has logged in.
    pub grant: String,
}

impl AuditEvent {
    pub fn new(kind: AuditKind, outcome: &str) -> AuditEvent {
        AuditEvent {
            kind,
            operator: String::new(),
            client: String::new(),
            target: String::new(),
            role: String::new(),
            session: None,
            statement: String::new(),
            outcome: outcome.to_owned(),
            grant: String::new(),
        }
    }

    /// Estimates the memory that the event takes. Only its statement can be long.
    pub(crate) fn bytes(&self) -> usize {
        512 + self.statement.len()
    }
}

/// Identifies a record in the cluster, and orders records by time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AuditId {
    pub at_ms: u64,
    /// Each start of a daemon draws this number.
    pub run: u32,
    /// Counts the records of that run, from 1.
    pub number: u64,
}

impl AuditId {
    pub fn parse(text: &str) -> Option<AuditId> {
        let (at_ms, rest) = text.split_once('-')?;
        let (run, number) = rest.split_once('-')?;
        Some(AuditId {
            at_ms: at_ms.parse().ok()?,
            run: u32::from_str_radix(run, 16).ok()?,
            number: number.parse().ok()?,
        })
    }
}

impl fmt::Display for AuditId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:08x}-{}", self.at_ms, self.run, self.number)
    }
}

/// One record, which is one line of a segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditLine {
    pub id: AuditId,
    /// The node's name, which the map forgets at its removal.
    pub node: String,
    /// How many events the record stands for.
    pub count: u64,
    pub event: AuditEvent,
}
