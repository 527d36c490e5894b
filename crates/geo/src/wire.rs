//! The messages between regions: a line of JSON, and bytes behind it. The two clusters upgrade apart, so a field that one
//! does not know is ignored, and a call that it does not know is refused.

use bytes::Bytes;
use quorate_config::token::TokenSecret;
use quorate_model::regions::news::{RegionNews, ServerNews};
use quorate_model::roster::Fingerprint;
use quorate_model::{ClusterId, Lsn, Timeline};
use quorate_proxy::ServerAnswer;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

/// A server with its roles and thousands of databases.
pub const MAX_REQUEST_BYTES: usize = 16 << 20;
/// The largest object of an archive.
pub const MAX_RESPONSE_BYTES: usize = quorate_archive::codec::CONTENT_LIMIT_BYTES + (1 << 20);
/// Of a text from another cluster.
const MAX_TEXT_CHARS: usize = 400;

quorate_transport::requests! {
    /// Requests have no `Debug`, because `Pair` holds a secret.
    #[derive(Serialize, Deserialize)]
    pub enum RegionRequest -> RegionResponse, handled as IncomingRegion {
        /// The only call that a stranger may make.
        Pair { secret: TokenSecret, from: Introduction } as PairRegions -> Introduction => Hello,
        Hello(from: Introduction) as GreetRegion -> Introduction => Hello,
        /// Waits a second for news whose digest is not `seen`. `known` has the digests of the caller's manifests.
        News { seen: u64, known: BTreeMap<String, u64> } as GetRegionNews -> (u64, Option<RegionNews>) => {
            (digest, news) = News { digest, news },
        },
        /// What keeps the other region from following this server, and with `ends` from owning it.
        Check { news: Box<ServerNews>, sizes: BTreeMap<String, u64>, ends: Option<BTreeMap<String, Lsn>> }
            as CheckServer -> Vec<String> => Problems,
        /// How the caller's databases are doing there.
        Copies as GetCopies -> RegionCopies => Copies,
        MakeServerDatabase { key: String } as MakeServerDatabase -> ServerAnswer => {
            (ServerAnswer { notices, error }) = Answer { notices, error },
        },
        /// About a database that the other region owns, by its id in both.
        Database { id: String, call: DatabaseCall } as AboutDatabase -> RegionResponse => _,
        /// The caller uses `current`, and its earlier keys are to be refused. With `next`, it is about to change to that key.
        /// The answer names the nodes that have not confirmed this. Since 0.10, like the next.
        Keys { current: Fingerprint, next: Option<Fingerprint> } as AnnounceKeys -> Vec<String> => Problems,
        /// Waits until the follower has this version of a server's roles, and the admin login's verifier with this hash.
        AwaitLogins { key: String, roles: u64, verifier: Fingerprint } as AwaitLogins -> () => { () = Done },
    }
}

quorate_transport::requests! {
    #[derive(Clone, Serialize, Deserialize)]
    pub enum DatabaseCall -> DatabaseResponse, handled as IncomingDatabase {
        Wal(request: WalRequest) as GetWal -> (WalAnswer, Bytes) => {
            (answer, bytes) = Wal(answer, bytes),
        },
        Archive as GetArchiveOffer -> ArchiveOffer => Archive,
        /// Only within the branch that it writes, like the next.
        Get { path: String } as GetArchiveObject -> Option<Bytes> => {
            (Some(bytes)) = Done(bytes),
            None = Missing,
        },
        List { folder: String, after: Option<String> } as ListArchiveFolder -> Option<Bytes> => {
            (Some(bytes)) = Done(bytes),
            None = Missing,
        },
        /// The bytes are a request for its gate.
        Ask as AskGate -> Bytes => Done,
        /// The bytes are a gate's handshake. After the response, the connection is the session's.
        Gate as JoinGate -> Bytes => Done,
        /// A tenant's statement about databases.
        Statement { user: String, order: String } as RunStatement -> ServerAnswer => {
            (ServerAnswer { notices, error }) = Answer { notices, error },
        },
        /// A tenant has changed roles.
        Spread { user: String, mentioned: Vec<String> } as SpreadRoles -> ServerAnswer => {
            (ServerAnswer { notices, error }) = Answer { notices, error },
        },
    }
}

/// What a cluster says of itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Introduction {
    pub cluster: ClusterId,
    pub version: String,
    pub addresses: Vec<String>,
    /// Its name for the other one.
    pub calls_you: String,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct WalRequest {
    pub from: Lsn,
    /// The newest that the caller knows.
    pub timeline: Timeline,
    /// Tells the caller from the other copies.
    pub replica: u64,
    /// `None` while it could not be promoted.
    pub holds: Option<HeldWal>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct HeldWal {
    pub flushed: Lsn,
    /// It has every commit that was acknowledged by then, by the owner's clock. 0 if that is unknown.
    pub whole_until_ms: u64,
}

/// Its bytes are WAL from the requested position on, compressed. They may end within a record.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct WalAnswer {
    pub timeline: Timeline,
    /// The history file of that timeline, if the caller has another.
    pub history: Option<String>,
    /// How far a quorum has the WAL.
    pub end: Lsn,
    /// Only the archive can have it.
    pub is_gone: bool,
    /// What a replica with that much WAL holds.
    pub sample: Option<HeldWal>,
    pub now_ms: u64,
    /// The version of the server's roles that this WAL may speak of.
    pub roles: u64,
}

/// It has no `Debug`, because of the keys.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ArchiveOffer {
    pub folder: String,
    pub branch: String,
    pub keys: Option<String>,
    pub size_bytes: u64,
}

/// The follower's view of one database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CopySummary {
    /// The replicas that could be promoted.
    pub copies: usize,
    /// What a forced failover would have at least.
    pub held: Option<HeldWal>,
    pub lag: Option<GeoLag>,
    pub trouble: Option<String>,
    pub progress: Option<String>,
}

/// What would be lost now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct GeoLag {
    pub ms: u64,
    pub bytes: u64,
}

#[derive(Serialize, Deserialize)]
pub enum RegionResponse {
    Hello(Introduction),
    Refused(String),
    /// Another node may do better.
    Unavailable(String),
    /// Any node would say the same for now.
    Later(String),
    News {
        digest: u64,
        news: Option<RegionNews>,
    },
    Problems(Vec<String>),
    Copies(RegionCopies),
    Wal(WalAnswer),
    Archive(ArchiveOffer),
    Missing,
    /// As PostgreSQL's messages.
    Answer {
        notices: Vec<u8>,
        error: Option<Vec<u8>>,
    },
    /// With the bytes that the call has asked for, if any.
    Done,
}

/// By the keys of servers: why databases are missing, and the others by their ids.
pub type RegionCopies = BTreeMap<String, (Option<String>, BTreeMap<String, CopySummary>)>;

/// The responses that any request may get.
pub enum RegionRefusal {
    Refused(String),
    Unavailable(String),
    Later(String),
}

impl RegionRefusal {
    pub fn into_frame(self) -> Bytes {
        let head = match self {
            Self::Refused(why) => RegionResponse::Refused(why),
            Self::Unavailable(why) => RegionResponse::Unavailable(why),
            Self::Later(why) => RegionResponse::Later(why),
        };
        join(&head, &[]).into()
    }
}

/// A [`RegionResponse`] about a database, together with the bytes behind it.
pub enum DatabaseResponse {
    Wal(WalAnswer, Bytes),
    Archive(ArchiveOffer),
    Missing,
    Answer { notices: Vec<u8>, error: Option<Vec<u8>> },
    Done(Bytes),
}

impl DatabaseResponse {
    pub fn from_parts(head: RegionResponse, bytes: Bytes) -> Option<DatabaseResponse> {
        Some(match head {
            RegionResponse::Wal(answer) => Self::Wal(answer, bytes),
            RegionResponse::Archive(offer) => Self::Archive(offer),
            RegionResponse::Missing => Self::Missing,
            RegionResponse::Answer { notices, error } => Self::Answer { notices, error },
            RegionResponse::Done => Self::Done(bytes),
            _ => return None,
        })
    }

    pub fn into_frame(self) -> Bytes {
        Bytes::from(match self {
            Self::Wal(answer, bytes) => join(&RegionResponse::Wal(answer), &bytes),
            Self::Archive(offer) => join(&RegionResponse::Archive(offer), &[]),
            Self::Missing => join(&RegionResponse::Missing, &[]),
            Self::Answer { notices, error } => join(&RegionResponse::Answer { notices, error }, &[]),
            Self::Done(bytes) => join(&RegionResponse::Done, &bytes),
        })
    }
}

/// Without its length.
pub fn join(head: &impl Serialize, bytes: &[u8]) -> Vec<u8> {
    // These types cannot fail, and compact JSON has no line break.
    [&serde_json::to_vec(head).unwrap_or_default(), &b"\n"[..], bytes].concat()
}

pub fn split<T: DeserializeOwned>(message: &Bytes) -> Option<(T, Bytes)> {
    let end = message.iter().position(|byte| *byte == b'\n')?;
    Some((serde_json::from_slice(&message[..end]).ok()?, message.slice(end + 1..)))
}

pub async fn write(stream: &mut (impl AsyncWrite + Unpin), message: &[u8]) -> io::Result<()> {
    let length = u32::try_from(message.len()).map_err(io::Error::other)?.to_be_bytes();
    stream.write_all_buf(&mut bytes::Buf::chain(&length[..], message)).await?;
    stream.flush().await
}

/// `patience` limits each silence, and not the whole, so that a slow link still carries a large response.
pub async fn ask(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    message: &[u8],
    patience: Duration,
) -> io::Result<Bytes> {
    let asking = async {
        write(stream, message).await?;
        stream.read_u32().await
    };
    let (length, mut response) = (timeout(patience, asking).await?? as usize, Vec::new());
    if length > MAX_RESPONSE_BYTES {
        return Err(io::Error::other("its answer is too large"));
    }
    let mut rest = stream.take(length as u64);
    while response.len() < length {
        if timeout(patience, rest.read_buf(&mut response)).await?? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(response.into())
}

pub fn printable(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(MAX_TEXT_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_slow_response_arrives_and_a_silent_one_does_not() {
        let (mut near, mut far) = tokio::io::duplex(64);
        let trickle = async {
            for byte in [0, 0, 0, 120].into_iter().chain([7; 120]) {
                far.write_u8(byte).await.unwrap();
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        assert_eq!(
            tokio::join!(ask(&mut near, b"?", Duration::from_secs(2)), trickle).0.unwrap(),
            [7; 120][..]
        );
        assert_eq!(
            ask(&mut near, b"?", Duration::from_millis(10)).await.unwrap_err().kind(),
            io::ErrorKind::TimedOut
        );
    }

    #[test]
    fn recorded_messages() {
        quorate_recorded::records!("region-link")
            .json::<RegionRequest>("request")
            .json::<RegionResponse>("response")
            .check();
    }

    #[test]
    fn any_bytes_follow_the_head_and_a_cut_message_is_none() {
        let head = DatabaseCall::Get { path: "a\nb".to_owned() };
        let bytes = Vec::from_iter(0..=u8::MAX);
        let message = Bytes::from(join(&head, &bytes));
        assert!(
            matches!(split(&message), Some((DatabaseCall::Get { path }, rest)) if path == "a\nb" && rest == bytes)
        );
        for length in 0..message.len() - bytes.len() {
            assert!(split::<DatabaseCall>(&message.slice(..length)).is_none());
        }
    }
}
