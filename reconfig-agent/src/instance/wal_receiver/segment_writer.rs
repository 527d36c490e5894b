//! Writes received WAL into `pg_wal`, beside a running standby. Everything here blocks.

use crate::instance::backlog::KnownWal;
use crate::instance::user::OsUser;
use crate::instance::wal::{self, Segments};
use crate::instance::{DiskSpace, no_links};
use parking_lot::Mutex;
use quorate_model::{Lsn, Timeline};
use rustix::fs::{AtFlags, Mode, OFlags};
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

/// PostgreSQL removes files of such a name after a crash.
const UNFINISHED: &str = "xlogtemp.quorate";

pub struct SegmentWriter<'a> {
    directory: &'a Path,
    pub log: Segments,
    user: &'a OsUser,
    known: &'a Mutex<KnownWal>,
    /// Returns when no file that exists now can be replaced any more.
    wait_for_renames: &'a mut dyn FnMut() -> io::Result<()>,
    open: Option<(String, File)>,
    written: Lsn,
    flushed: Lsn,
}

impl<'a> SegmentWriter<'a> {
    pub fn new(
        directory: &'a Path,
        log: Segments,
        user: &'a OsUser,
        known: &'a Mutex<KnownWal>,
        wait_for_renames: &'a mut dyn FnMut() -> io::Result<()>,
    ) -> Self {
        SegmentWriter {
            directory,
            log,
            user,
            known,
            wait_for_renames,
            open: None,
            written: Lsn(0),
            flushed: Lsn(0),
        }
    }

    pub fn flushed(&self) -> Lsn {
        self.flushed
    }

    pub fn write(&mut self, timeline: Timeline, mut at: Lsn, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let room = self.log.round_up(Lsn(at.0 + 1)).since(at);
            let (here, rest) = bytes.split_at(bytes.len().min(room as usize));
            let offset = self.log.offset(at);
            self.segment(timeline, at)?.write_all_at(here, offset)?;
            (at, bytes) = (Lsn(at.0 + here.len() as u64), rest);
            self.written = at;
            let mut known = self.known.lock();
            (known.end, known.received_timeline) = (known.end.max(at), known.received_timeline.max(timeline));
        }
        Ok(())
    }

    /// Whether there was anything to flush.
    pub fn flush(&mut self) -> io::Result<bool> {
        let Some((name, file)) = self.open.take_if(|_| self.flushed != self.written) else {
            return Ok(false);
        };
        // After a failure the file is closed: another flush would succeed with the data lost.
        file.sync_data()?;
        (self.flushed, self.open) = (self.written, Some((name, file)));
        Ok(true)
    }

    /// Begins `child` with its parent's part of the segment, as a primary does. Replay prefers the child's file.
    pub fn fork(&mut self, parent: Timeline, child: Timeline, at: Lsn) -> io::Result<()> {
        self.flush()?;
        let mut start = vec![0; self.log.offset(at) as usize];
        if start.is_empty() {
            return Ok(());
        }
        no_links::open(&self.directory.join(self.log.name(parent, at)))?.read_exact(&mut start)?;
        self.create(&self.log.name(child, at), &start, Some(self.segment_bytes()))?;
        // A walreceiver may have left the file with less.
        let file = self.segment(child, at)?;
        file.write_all_at(&start, 0)?;
        file.sync_data()
    }

    pub fn has_history(&self, timeline: Timeline) -> bool {
        self.directory.join(wal::history_name(timeline)).symlink_metadata().is_ok()
    }

    /// Fails if another history has the same number.
    pub fn write_history(&mut self, timeline: Timeline, text: &[u8]) -> io::Result<()> {
        let name = wal::history_name(timeline);
        self.create(&name, text, None)?;
        if no_links::read(&self.directory.join(name))? != text {
            return Err(io::Error::other(format!("it has another history of timeline {timeline}")));
        }
        Ok(())
    }

    fn segment_bytes(&self) -> u64 {
        self.log.round_up(Lsn(1)).0
    }

    fn segment(&mut self, timeline: Timeline, at: Lsn) -> io::Result<&File> {
        let name = self.log.name(timeline, at);
        if self.open.as_ref().is_none_or(|(open, _)| *open != name) {
            self.flush()?;
            DiskSpace::check_room_for_wal(self.directory)?;
            self.create(&name, &[], Some(self.segment_bytes()))?;
            (self.wait_for_renames)()?;
            let file = no_links::open_to_write(&self.directory.join(&name))?;
            // It could be a hard link to somebody else's file.
            if file.metadata()?.uid() != self.user.uid() {
                return Err(ErrorKind::PermissionDenied.into());
            }
            self.open = Some((name, file));
        }
        self.open.as_ref().map(|(_, file)| file).ok_or(ErrorKind::NotFound.into())
    }

    /// Makes a file durably and at once, unless it exists.
    fn create(&self, name: &str, start: &[u8], length: Option<u64>) -> io::Result<()> {
        let directory = no_links::open_directory(self.directory)?;
        if rustix::fs::statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW).is_ok() {
            return Ok(());
        }
        let _ = rustix::fs::unlinkat(&directory, UNFINISHED, AtFlags::empty());
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let mut file =
            File::from(rustix::fs::openat(&directory, UNFINISHED, flags, Mode::RUSR | Mode::WUSR)?);
        file.write_all(start)?;
        length.map_or(Ok(()), |length| file.set_len(length))?;
        self.user.own_file(&file)?;
        file.sync_all()?;
        match rustix::fs::linkat(&directory, UNFINISHED, &directory, name, AtFlags::empty()) {
            Ok(()) | Err(rustix::io::Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        rustix::fs::unlinkat(&directory, UNFINISHED, AtFlags::empty())?;
        directory.sync_all()
    }
}
