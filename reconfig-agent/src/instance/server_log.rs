//! Carries a postmaster's output through [`super::log_filter`] into its log file.
//!
//! PostgreSQL writes each message with one call, and a packet socket keeps it whole. In a pipe, a long message could be
//! cut by another, and a tenant's text could then begin a line.

use super::error::InstanceError;
use super::file_errors::SuspectFiles;
use super::files::blocking;
use super::settings::SUPERUSER;
use super::{Inner, log_filter};
use quorate_pg_files::suspect_file::SuspectFile;
use quorate_tasks::{NextRun, Task, TaskResult, report_success, waiting};
use rustix::net::{AddressFamily, RecvFlags, SocketFlags, SocketType};
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::Interest;
use tokio::net::UnixDatagram;
use tokio::process::Command;

/// The kernel refuses a longer message, and without `CAP_NET_ADMIN` one above `net.core.wmem_max`.
const MESSAGE_LIMIT_BYTES: usize = 1 << 20;
/// A server log above this size is rotated at the next start.
pub(super) const LOG_LIMIT_BYTES: u64 = 8 * 1024 * 1024;
/// Of one pass, so that a flood does not keep a thread.
const PASS_LIMIT_MESSAGES: usize = 4096;

/// Whether the operator has asked for the tenant's errors.
#[derive(Default)]
pub struct LogRules {
    pub by_parameter: AtomicBool,
    /// By `ALTER DATABASE` or `ALTER ROLE` in a superuser session.
    pub inside_database: AtomicBool,
}

pub struct ServerLog {
    socket: UnixDatagram,
    /// Its lock keeps the messages in order.
    file: parking_lot::Mutex<File>,
    rules: Arc<LogRules>,
    suspect_files: Arc<parking_lot::Mutex<SuspectFiles>>,
    /// The file's length before this postmaster.
    pub from: u64,
}

#[derive(PartialEq, Eq)]
enum PassEnd {
    Empty,
    More,
    Closed,
}

impl ServerLog {
    /// Takes the command's output, until the last process that has it ends.
    pub(super) fn attach(inner: &Inner, command: &mut Command) -> Result<Arc<ServerLog>, InstanceError> {
        let file = open_log(&inner.paths.log)?;
        let connect = || {
            let (ours, theirs) = rustix::net::socketpair(
                AddressFamily::UNIX,
                SocketType::SEQPACKET,
                SocketFlags::CLOEXEC,
                None,
            )?;
            // The kernel doubles the value.
            rustix::net::sockopt::set_socket_send_buffer_size_force(&theirs, MESSAGE_LIMIT_BYTES / 2)
                .or_else(|_| {
                    rustix::net::sockopt::set_socket_send_buffer_size(&theirs, MESSAGE_LIMIT_BYTES / 2)
                })?;
            command.stdout(theirs.try_clone()?).stderr(theirs);
            rustix::io::ioctl_fionbio(&ours, true)?;
            Ok::<_, io::Error>((UnixDatagram::from_std(ours.into())?, file.metadata()?.len()))
        };
        let (socket, from) = { connect }().map_err(InstanceError::file("opening", &inner.paths.log))?;
        let log = Arc::new(ServerLog {
            socket,
            file: file.into(),
            rules: inner.log_rules.clone(),
            suspect_files: inner.suspect_files.clone(),
            from,
        });
        Task::new("instance.write_log")
            .subject(inner.replica)
            .woken_by("output")
            .repeat(log.clone(), |log| Box::pin(ServerLog::run(log)))
            .spawn();
        Ok(log)
    }

    /// A run begins with a pass, because one that failed may have left messages behind.
    async fn run(self: &Arc<Self>) -> TaskResult {
        // Readiness is cleared before the pass, so that a message that arrives after it wakes the task again.
        let _ = self.socket.try_io(Interest::READABLE, || Err::<(), _>(io::ErrorKind::WouldBlock.into()));
        match self.pass().await? {
            PassEnd::Empty => {
                report_success();
                waiting("output", self.socket.readable()).await?;
            }
            PassEnd::More => {}
            PassEnd::Closed => return Ok(NextRun::Never),
        }
        Ok(NextRun::Within(Duration::ZERO))
    }

    /// Returns when what was written before the call is in the file.
    pub async fn flush(self: &Arc<Self>) {
        let _ = self.pass().await;
    }

    async fn pass(self: &Arc<Self>) -> Result<PassEnd, InstanceError> {
        let log = self.clone();
        blocking("writing the log", move || Ok(log.copy_messages())).await
    }

    fn copy_messages(&self) -> PassEnd {
        let (mut file, mut kept) = (self.file.lock(), String::new());
        let mut message = Vec::with_capacity(MESSAGE_LIMIT_BYTES);
        let LogRules { by_parameter, inside_database } = &*self.rules;
        for _ in 0..PASS_LIMIT_MESSAGES {
            message.clear();
            match rustix::net::recv(
                &self.socket,
                rustix::buffer::spare_capacity(&mut message),
                RecvFlags::DONTWAIT,
            ) {
                Err(rustix::io::Errno::AGAIN) => return PassEnd::Empty,
                // An empty message looks like the end, and a process that wrote to a closed socket would get a signal.
                Ok((0, _)) if self.has_no_writers() => return PassEnd::Closed,
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(_) => return PassEnd::Closed,
            }
            kept.clear();
            let keeps_errors =
                by_parameter.load(Ordering::Relaxed) || inside_database.load(Ordering::Relaxed);
            let text = String::from_utf8_lossy(&message);
            log_filter::filter(&text, SUPERUSER, keeps_errors, &mut kept);
            if let Some(suspect) = SuspectFile::named_in(&text) {
                self.suspect_files.lock().add(suspect);
            }
            // A full disk loses the message, as it would without the filter.
            let _ = file.write_all(kept.as_bytes());
        }
        PassEnd::More
    }

    fn has_no_writers(&self) -> bool {
        use rustix::event::{PollFd, PollFlags, Timespec, poll};
        let mut socket = [PollFd::new(&self.socket, PollFlags::empty())];
        poll(&mut socket, Some(&Timespec::default())).is_ok() && socket[0].revents().contains(PollFlags::HUP)
    }
}

fn open_log(path: &Path) -> Result<std::fs::File, InstanceError> {
    let open = || {
        let log = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
        // Earlier releases let every user read it.
        let _ = log.set_permissions(PermissionsExt::from_mode(0o600));
        let _ = std::fs::set_permissions(path.with_extension("log.1"), PermissionsExt::from_mode(0o600));
        Ok::<_, std::io::Error>(log)
    };
    let log = open().map_err(InstanceError::file("opening", path))?;
    if log.metadata().is_ok_and(|meta| meta.len() > LOG_LIMIT_BYTES) {
        std::fs::rename(path, path.with_extension("log.1"))
            .map_err(InstanceError::file("moving aside", path))?;
        return open().map_err(InstanceError::file("opening", path));
    }
    Ok(log)
}

/// Any tenant can write to the log. A hole frees the disk, and unlike a rotation loses no line of the end and moves none.
pub(super) fn free_start_of_log(path: &Path) -> std::io::Result<()> {
    use rustix::fs::FallocateFlags;
    let log = OpenOptions::new().write(true).open(path)?;
    let old_bytes = log.metadata()?.len().saturating_sub(LOG_LIMIT_BYTES);
    Ok(rustix::fs::fallocate(&log, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 0, old_bytes)?)
}
