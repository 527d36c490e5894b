//! What a gate says to the node where a client entered, inside the byte stream of a session.
//!
//! A gate's stream carries the messages of Postgres as they come, and messages of our own: as its first (the gate is not
//! open, or in which reign it is), and as its last (why the stream ends). Their tag is one that Postgres never sends:
//!
//! ```text
//! control := 0x01, length u32 (counts itself), postcard(Control)
//! ```

use quorate_model::{DatabaseId, Epoch};
use serde::{Deserialize, Serialize};

pub const CONTROL: u8 = 0x01;

/// What the sender of a [`Hello`] understands: a gate says to it only what it has asked for, because a daemon of a former
/// version takes another message for a fault.
pub mod understands {
    /// [`Control::Entered`](super::Control::Entered)
    pub const ENTERED: u32 = 1;
    /// [`Control::Executed`](super::Control::Executed)
    pub const EXECUTED: u32 = 2;
    /// [`Control::Holds`](super::Control::Holds)
    pub const HOLDS: u32 = 4;
    /// All that this version does.
    pub const ALL: u32 = ENTERED | EXECUTED | HOLDS;
}

/// The hello of a gate stream: whose session it is. The node that sends it has authenticated the client.
///
/// A field that is added comes last: a former version reads what is before it, and [`Hello::parse`] does without it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    pub database: DatabaseId,
    /// The epoch in which the sender knows the primary: an older gate is not the one it looks for.
    pub epoch: Epoch,
    pub user: String,
    /// The name of the database inside the instance.
    pub name: String,
    pub parameters: Vec<(String, String)>,
    /// Of the bits of [`understands`].
    pub understands: u32,
}

impl Hello {
    pub fn parse(bytes: &[u8]) -> Result<Hello, quorate_transport::Fault> {
        quorate_transport::decode(bytes).or_else(|fault| {
            // Of a version that says nothing of what it understands.
            let nothing = quorate_transport::encode(&0u32);
            quorate_transport::decode(&[bytes, &nothing].concat()).map_err(|_| fault)
        })
    }
}

/// One that is added comes last, and is sent to those only who understand it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Control {
    /// Not here, or not open in that epoch: look at the map again.
    NotOpen { why: String },
    /// The stream ends. `rest`: what the server said last and may not leave, for what of it answers a question of the
    /// node where the client is.
    Ended { why: String, end: End, delivered: u64, rest: Vec<u8> },
    /// The session was taken in, by the gate of that reign: the map of who asked may know only an older one.
    Entered { epoch: Epoch },
    /// What the requests that end with the next ReadyForQuery may have done to the session. Where they did nothing, nothing
    /// is said; the first is said before any request, so that it is known that there will be others.
    Executed(Report),
    /// What the server holds for the session, in its own messages: asked by the gate, because the session is about to leave it
    /// and the node where the client is has not asked since something may have changed.
    /// `kinds` and `names`: what it was asked for.
    Holds { kinds: u32, names: Vec<Box<[u8]>>, messages: Vec<u8> },
}

/// How a backend was taken from a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum End {
    /// Between transactions, for a switchover.
    Released,
    /// In the middle of its work, for a switchover that waited long enough.
    Cut,
    /// With its Postgres, or its gate.
    Lost,
    /// By itself, and nothing of what it said is missing.
    Over,
}

impl Control {
    /// The message, header included.
    pub fn bytes(&self) -> Vec<u8> {
        let body = quorate_transport::encode(self);
        let mut out = Vec::with_capacity(body.len() + 5);
        let start = super::reply::begin(&mut out, CONTROL);
        out.extend_from_slice(&body);
        super::reply::end(&mut out, start);
        out
    }

    pub fn parse(body: &[u8]) -> Option<Control> {
        quorate_transport::decode(body).ok()
    }
}

/// What was executed, for whoever keeps the session's state: on this node, or at the node where it entered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Bits of [`Effects`].
    pub effects: u32,
    pub settings: Vec<Box<[u8]>>,
    pub placeholders: Vec<Box<[u8]>>,
    /// The catalog was not known: there may be more than is told here.
    pub unread: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn survives_the_wire() {
        let control = Control::Ended { why: "x".into(), end: End::Released, delivered: 7, rest: vec![1] };
        let bytes = control.bytes();
        assert_eq!(bytes[0], CONTROL);
        assert_eq!(Control::parse(&bytes[5..]), Some(control));
        assert_eq!(Control::parse(b""), None);
    }

    /// A node of a former version asks one of this version, and the other way round.
    #[test]
    fn a_hello_is_read_by_the_version_before_and_after() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        struct Former {
            database: DatabaseId,
            epoch: Epoch,
            user: String,
            name: String,
            parameters: Vec<(String, String)>,
        }
        let (database, epoch) = (DatabaseId(300), Epoch::new(1, 2, 3));
        let former = || Former {
            database,
            epoch,
            user: "u".into(),
            name: "d".into(),
            parameters: vec![("a".into(), "b".into())],
        };
        let Former { user, name, parameters, .. } = former();
        let hello = Hello { database, epoch, user, name, parameters, understands: understands::ALL };
        let encoded = quorate_transport::encode(&hello);
        assert_eq!(quorate_transport::decode::<Former>(&encoded), Ok(former()));
        assert_eq!(Hello::parse(&encoded), Ok(hello.clone()));
        let encoded = quorate_transport::encode(&former());
        assert_eq!(Hello::parse(&encoded), Ok(Hello { understands: 0, ..hello }));
        assert!(Hello::parse(&encoded[..4]).is_err());
    }
}
