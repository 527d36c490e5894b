//! A connection to a backend: directly on this node, or through the gate of another node.

pub mod abandoned;

use crate::codec::startup::startup_message;
use crate::config::{ATTACH_DEADLINE, CATALOG_WAIT};
use crate::gate::Pass;
use crate::gate::postmaster::Postmaster;
use crate::pipe::stream::Stream;
use crate::protocol::cancelled_commit::Egress;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, timeout};

/// The side of Postgres.
#[derive(Debug)]
pub struct Server {
    pub stream: Stream,
    /// Of the gate on this node; a remote one has its own.
    pub pass: Option<Pass>,
    /// Of one on this node, too.
    pub postmaster: Option<Arc<Postmaster>>,
    pub socket: PathBuf,
    /// When it was connected to.
    pub since: Instant,
    pub egress: Egress,
    /// It takes no more bytes; what it has sent is still read.
    pub deaf: bool,
    /// Bytes were written and not flushed.
    pub dirty: bool,
    /// It was told that nothing more comes.
    pub told_end: bool,
    /// Its gate, at another node, tells what requests do to the session.
    pub reports: bool,
}

impl Server {
    pub fn local(stream: Stream, pass: Pass, postmaster: Arc<Postmaster>, socket: PathBuf) -> Self {
        Server { pass: Some(pass), postmaster: Some(postmaster), socket, ..Server::remote(stream) }
    }

    pub fn remote(stream: Stream) -> Self {
        Server {
            stream,
            pass: None,
            postmaster: None,
            socket: PathBuf::new(),
            since: Instant::now(),
            egress: Egress::default(),
            deaf: false,
            dirty: false,
            told_end: false,
            reports: false,
        }
    }

    /// The position before which results may leave, of those that were received up to `received`. When not all may, the
    /// session is woken when it is worth asking again, or when its server is over.
    #[inline]
    pub fn leaves_until(&mut self, received: u64) -> u64 {
        let (Some(pass), Some(postmaster)) = (&mut self.pass, &self.postmaster) else { return u64::MAX };
        let until = pass.leaves_until(received);
        // Looked at last: it costs a system call, and a gate that is held has no use for it.
        if until > 0 && postmaster.lives() { until } else { 0 }
    }
}

/// What every session brings along. A value of the startup packet goes before those of roles and databases, and is what
/// RESET goes back to.
const OWN_PARAMETERS: [(&str, &str); 1] = [("synchronous_commit", "on")];

/// Connects to the Postgres behind the gate, in `directory`, and says who it is for.
pub async fn connect(
    pass: Pass,
    directory: PathBuf,
    user: &str,
    name: &str,
    parameters: &[(String, String)],
) -> io::Result<Server> {
    let own = OWN_PARAMETERS.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let parameters = [parameters, &own].concat();
    let path = directory.join(".s.PGSQL.5432");
    let connecting = async {
        let (mut stream, postmaster) = pass.gate().postmaster.connect(&path).await?;
        stream.write_all(&startup_message(user, name, &parameters)).await?;
        Ok::<_, io::Error>((stream, postmaster))
    };
    let (stream, postmaster) = timeout(ATTACH_DEADLINE, connecting).await??;
    // While PostgreSQL starts the backend.
    pass.gate().catalog.until_read(pass.generation(), CATALOG_WAIT).await;
    Ok(Server::local(stream, pass, postmaster, directory))
}
