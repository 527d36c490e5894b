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

#[derive(Debug)]
pub struct Server {
    pub stream: Stream,
    /// None for a remote backend, whose gate holds the permit.
    pub pass: Option<Pass>,
    /// None for a remote backend.
    pub postmaster: Option<Arc<Postmaster>>,
    pub socket: PathBuf,
    /// Connection time.
    pub since: Instant,
    pub egress: Egress,
    /// Remaining output is still read.
    pub deaf: bool,
    pub dirty: bool,
    /// The write side was shut down.
    pub told_end: bool,
    /// The remote gate reports the effects of requests.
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

    /// The stream offset up to which output may leave. If it is below `received`, a change or the backend's
    /// exit wakes the session.
    #[inline]
    pub fn leaves_until(&mut self, received: u64) -> u64 {
        let (Some(pass), Some(postmaster)) = (&mut self.pass, &self.postmaster) else { return u64::MAX };
        let until = pass.leaves_until(received);
        // Checked last, because it costs a system call.
        if until > 0 && postmaster.lives() { until } else { 0 }
    }
}

/// Added to every startup packet, where they override role and database settings and become the RESET value.
const OWN_PARAMETERS: [(&str, &str); 1] = [("synchronous_commit", "on")];

/// Connects to the PostgreSQL whose socket is in `directory` and sends the startup message.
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
    // Overlaps with the start of the backend.
    pass.gate().catalog.until_read(pass.generation(), CATALOG_WAIT).await;
    Ok(Server::local(stream, pass, postmaster, directory))
}
