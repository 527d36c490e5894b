//! Checks that the postmaster behind a gate is alive.
//!
//! The postmaster's death ends every quorum wait (`SyncRepWaitForLSN` in `syncrep.c`) and makes those commits
//! visible to backends that still run. Output is therefore valid only if the postmaster was alive after it
//! was received.
//!
//! Backends detect the death through a pipe. Linux releases a process's memory, then closes its files, then
//! notifies waiters (`do_exit`). Neither a signal nor a pidfd proves that the pipe is open; mapped memory
//! does.

use crate::pipe::simulated::{LivenessProbe, instances};
use crate::pipe::stream::Stream;
use parking_lot::Mutex;
use quorate_transport::{LocalStream, connect_unlinked};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

pub struct PostmasterProbe(Process);

enum Process {
    Real {
        pid: i32,
        /// A `/proc` file, immune to pid reuse. It reads as empty or zero once the process has no memory.
        memory: File,
    },
    Simulated(LivenessProbe),
}

impl std::fmt::Debug for PostmasterProbe {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Postmaster({:?})", self.pid())
    }
}

impl PostmasterProbe {
    fn open(pid: i32) -> io::Result<PostmasterProbe> {
        // Read for every result. The first is five times cheaper, but missing in kernels without core dumps.
        let open = |name: &str| File::open(format!("/proc/{pid}/{name}"));
        let memory = open("coredump_filter").or_else(|_| open("statm"))?;
        Ok(PostmasterProbe(Process::Real { pid, memory }))
    }

    fn pid(&self) -> Option<i32> {
        match &self.0 {
            Process::Real { pid, .. } => Some(*pid),
            Process::Simulated(_) => None,
        }
    }

    /// True if the process had not begun to exit at the time of the call.
    #[inline]
    pub fn is_alive(&self) -> bool {
        let mut said = [0; 2];
        match &self.0 {
            Process::Real { memory, .. } => matches!(memory.read_at(&mut said, 0), Ok(1..)) && said != *b"0 ",
            Process::Simulated(lives) => lives(),
        }
    }
}

/// The probe that a gate's sessions share.
#[derive(Debug, Default)]
pub struct ProbeCache(Mutex<Option<Arc<PostmasterProbe>>>);

/// The first connection finds the pid and the second confirms it. A restart in between needs more.
const ATTEMPTS: usize = 4;

impl ProbeCache {
    /// Connects and returns a probe of the postmaster that listens on the socket.
    pub async fn connect(&self, path: &Path) -> io::Result<(Stream, Arc<PostmasterProbe>)> {
        if let Some(instances) = instances() {
            let (stream, lives) = instances.connect(path)?;
            return Ok((stream.into(), Arc::new(PostmasterProbe(Process::Simulated(lives)))));
        }
        for _ in 0..ATTEMPTS {
            let met = self.0.lock().clone();
            let stream = connect_unlinked(path).await?;
            // The kernel names the process that called listen().
            let pid = stream.peer_cred()?.pid().filter(|pid| *pid > 0).ok_or_else(|| {
                io::Error::new(io::ErrorKind::Unsupported, "the postmaster is in a PID namespace of its own")
            })?;
            // The probe was opened before connecting, so it belongs to the listener and not to a reuse of its
            // pid.
            if let Some(postmaster) = met.filter(|met| met.pid() == Some(pid) && met.is_alive()) {
                return Ok((LocalStream::try_from(stream)?.into(), postmaster));
            }
            let opened = Arc::new(PostmasterProbe::open(pid)?);
            *self.0.lock() = Some(opened);
        }
        Err(io::Error::new(
            io::ErrorKind::NotConnected,
            "the postmaster is ending, or /proc says nothing of it",
        ))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::process::Command;
    use std::thread::sleep;
    use std::time::Duration;

    #[test]
    fn a_process_that_has_ended_does_not_live_whether_it_was_reaped_or_not() {
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        let pid = child.id() as i32;
        let met = PostmasterProbe::open(pid).unwrap();
        let memory = File::open(format!("/proc/{pid}/statm")).unwrap();
        let other = PostmasterProbe(Process::Real { pid, memory });
        assert!(met.is_alive() && other.is_alive());
        child.kill().unwrap();
        // A process loses its memory a moment before it becomes a zombie.
        while !std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap().contains(" Z ") {
            sleep(Duration::from_millis(1));
        }
        assert!(!met.is_alive() && !other.is_alive());
        child.wait().unwrap();
        assert!(!met.is_alive() && !other.is_alive());
    }
}
