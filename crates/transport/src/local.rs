//! A Unix stream that avoids needless wake-ups.
//!
//! Tokio's `UnixStream` registers for both readable and writable events. A Unix socket signals writable
//! whenever its peer reads (Linux, `unix_write_space` in `net/unix/af_unix.c`), so each message that
//! PostgreSQL consumes would wake the relay in the middle of a query or commit. This stream registers for
//! writable only after a write would block, which is when TCP signals it. Readable events can be muted too.

use rustix::fs::{FileType, Mode, OFlags};
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};

/// Consecutive unblocked writes after which the writable interest is dropped. Dropping it sooner would make
/// bulk transfers register again for every message.
const CALM_WRITES: u32 = 64;

/// Connects to a socket in a directory that an instance can write. A link in its place would lead the daemon, whom every
/// instance admits, to another tenant's socket.
pub async fn connect_unlinked(path: &Path) -> io::Result<tokio::net::UnixStream> {
    let file = rustix::fs::open(path, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
    if FileType::from_raw_mode(rustix::fs::fstat(&file)?.st_mode) != FileType::Socket {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "it is not a socket"));
    }
    tokio::net::UnixStream::connect(format!("/proc/self/fd/{}", file.as_raw_fd())).await
}

/// A connected Unix socket, bound to the runtime that created it.
#[derive(Debug)]
pub struct LocalStream {
    /// `None` while muted. Declared before `stream`, so that it is dropped first.
    readable: Option<AsyncFd<RawFd>>,
    /// A duplicate descriptor, held while writes block, because epoll keeps one registration per descriptor.
    writable: Option<AsyncFd<UnixStream>>,
    calm_writes: u32,
    stream: UnixStream,
}

impl TryFrom<tokio::net::UnixStream> for LocalStream {
    type Error = io::Error;

    fn try_from(stream: tokio::net::UnixStream) -> io::Result<LocalStream> {
        LocalStream::listening(stream.into_std()?)
    }
}

impl AsFd for LocalStream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

impl LocalStream {
    fn listening(stream: UnixStream) -> io::Result<LocalStream> {
        let readable = Some(listen(&stream)?);
        Ok(LocalStream { readable, writable: None, calm_writes: 0, stream })
    }

    /// Moves the stream to the current runtime.
    pub fn move_here(&mut self) -> io::Result<()> {
        (self.readable, self.writable) = (None, None);
        self.readable = Some(listen(&self.stream)?);
        Ok(())
    }

    #[deprecated(note = "use `move_here`")]
    pub fn moved(mut self) -> io::Result<LocalStream> {
        self.move_here().map(|()| self)
    }

    /// Suppresses wake-ups, even for EOF, until the next read. No data is lost.
    pub fn mute(&mut self) {
        self.readable = None;
    }

    /// Whether the kernel has neither data nor EOF to deliver.
    pub fn is_silent(&self) -> bool {
        is_silent(&self.stream)
    }
}

/// Whether the kernel has neither data nor EOF to deliver on `socket`.
pub fn is_silent(socket: impl AsFd) -> bool {
    let peeked = recv(socket, &mut [0u8; 1][..], RecvFlags::PEEK | RecvFlags::DONTWAIT);
    matches!(peeked, Err(Errno::WOULDBLOCK))
}

fn listen(stream: &UnixStream) -> io::Result<AsyncFd<RawFd>> {
    // SAFETY: a LocalStream never replaces its `stream` and drops the registration first.
    unsafe { AsyncFd::register_with_interest(stream.as_raw_fd(), Interest::READABLE) }
        .map_err(io::Error::from)
}

fn watch_writable(stream: UnixStream) -> io::Result<AsyncFd<UnixStream>> {
    // SAFETY: the UnixStream owns its descriptor and is never replaced or taken out of the AsyncFd.
    unsafe { AsyncFd::register_with_interest(stream, Interest::WRITABLE) }.map_err(io::Error::from)
}

impl AsyncRead for LocalStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let LocalStream { readable, stream, .. } = self.get_mut();
        let readable = match readable {
            Some(readable) => readable,
            // Registering reports data that arrived while muted.
            None => readable.insert(listen(stream)?),
        };
        loop {
            let mut ready = ready!(readable.poll_read_ready(cx))?;
            let free = buf.initialize_unfilled();
            match (&*stream).read(free) {
                Ok(read) => {
                    // A short read has emptied the socket, and new data raises a new edge (epoll(7)). This
                    // saves a read that would block.
                    if 0 < read && read < free.len() {
                        ready.clear_ready();
                    }
                    buf.advance(read);
                    return Poll::Ready(Ok(()));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => ready.clear_ready(),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
    }
}

impl AsyncWrite for LocalStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            match (&self.stream).write(buf) {
                Ok(written) => {
                    self.calm_writes = self.calm_writes.saturating_add(1);
                    if self.calm_writes >= CALM_WRITES {
                        self.writable = None;
                    }
                    return Poll::Ready(Ok(written));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Poll::Ready(Err(error)),
            }
            self.calm_writes = 0;
            if self.writable.is_none() {
                // No edge since the failed write is missed, because registering reports the current state.
                self.writable = Some(watch_writable(self.stream.try_clone()?)?);
            }
            let Some(writable) = &self.writable else { continue };
            let mut ready = ready!(writable.poll_write_ready(cx))?;
            // The readiness may predate the failed write; the next write then fails and waits again.
            ready.clear_ready();
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.stream.shutdown(Shutdown::Write))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::os::unix::fs::MetadataExt;
    use std::time::Duration;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    fn pair() -> (LocalStream, tokio::net::UnixStream) {
        let (near, far) = tokio::net::UnixStream::pair().unwrap();
        (near.try_into().unwrap(), far)
    }

    #[tokio::test]
    async fn bulk_data_passes_in_both_directions_and_ends() {
        let (mut near, far) = pair();
        let (mut far_in, mut far_out) = far.into_split();
        let sent: Vec<u8> = (0..4_000_000_u32).map(|i| (i % 251) as u8).collect();
        let echo = tokio::spawn(async move {
            let copied = tokio::io::copy(&mut far_in, &mut far_out).await.unwrap();
            far_out.shutdown().await.unwrap();
            copied
        });
        let (mut reader, mut writer) = tokio::io::split(&mut near);
        let mut got = Vec::new();
        let (wrote, read) = tokio::join!(
            async {
                writer.write_all(&sent).await.unwrap();
                writer.shutdown().await
            },
            reader.read_to_end(&mut got)
        );
        wrote.unwrap();
        assert_eq!((read.unwrap(), echo.await.unwrap()), (sent.len(), sent.len() as u64));
        assert!(got == sent);
        assert!(near.writable.is_some(), "it had to wait");
    }

    /// This process's epoll interests in `socket`, through any descriptor (proc(5), fdinfo).
    fn asked_of(socket: &UnixStream) -> Vec<u32> {
        // An epoll has several descriptors.
        let inode = std::fs::metadata(format!("/proc/self/fd/{}", socket.as_raw_fd())).unwrap().ino();
        let mut all = Vec::new();
        for info in std::fs::read_dir("/proc/self/fdinfo").unwrap() {
            // Descriptors of other tests come and go.
            let Ok(text) = std::fs::read_to_string(info.unwrap().path()) else { continue };
            for line in text.lines().filter(|line| line.starts_with("tfd:")) {
                let words: Vec<&str> = line.split_whitespace().collect();
                let watched = words.iter().find_map(|word| word.strip_prefix("ino:")).unwrap();
                if u64::from_str_radix(watched, 16).unwrap() == inode {
                    all.push(u32::from_str_radix(words[3], 16).unwrap() & (READABLE | WRITABLE));
                }
            }
        }
        all.sort_unstable();
        all.dedup();
        all
    }

    const READABLE: u32 = 1;
    const WRITABLE: u32 = 4;

    #[tokio::test]
    async fn the_kernel_is_asked_for_writable_only_while_writes_have_to_wait() {
        let (mut near, far) = pair();
        near.write_all(b"question").await.unwrap();
        assert_eq!(asked_of(&near.stream), [READABLE]);
        let full = async { while near.write_all(&[0; 4096]).await.is_ok() {} };
        // It must wait because the socket is full, not because its turn is over.
        let full = tokio::task::unconstrained(full);
        assert!(tokio::time::timeout(Duration::from_millis(100), full).await.is_err(), "nobody reads");
        assert_eq!(asked_of(&near.stream), [READABLE, WRITABLE]);
        let mut taken = vec![0; 64 * 1024];
        for _ in 0..=CALM_WRITES {
            while far.try_read(&mut taken).is_ok() {}
            near.write_all(b"question").await.unwrap();
        }
        assert_eq!(asked_of(&near.stream), [READABLE]);
        // Tokio's stream, for comparison.
        assert_eq!(asked_of(&far.into_std().unwrap()), [0; 0], "this sees what is watched now");
        let (plain, _far) = tokio::net::UnixStream::pair().unwrap();
        let same = plain.as_fd().try_clone_to_owned().unwrap().into();
        assert_eq!(asked_of(&same), [READABLE | WRITABLE]);
    }

    #[tokio::test]
    async fn what_comes_while_it_is_muted_wakes_nobody_and_is_read_later() {
        let (mut near, mut far) = pair();
        let mut word = [0; 8];
        for said in [&b"first"[..], b"second"] {
            near.mute();
            assert_eq!(asked_of(&near.stream), [0; 0]);
            far.write_all(said).await.unwrap();
            assert!(!near.is_silent());
            let read = near.read(&mut word).await.unwrap();
            assert_eq!((&word[..read], asked_of(&near.stream)), (said, vec![READABLE]));
        }
        near.mute();
        // Reading unmutes the stream, so later data wakes it.
        let (read, _) = tokio::join!(near.read(&mut word), async {
            tokio::task::yield_now().await;
            far.write_all(b"third").await
        });
        assert_eq!(&word[..read.unwrap()], b"third");
        near.mute();
        drop(far);
        assert_eq!(near.read(&mut word).await.unwrap(), 0, "its end too");
    }

    #[tokio::test]
    async fn the_end_is_seen_behind_the_last_bytes() {
        let (mut near, mut far) = pair();
        far.write_all(b"bye").await.unwrap();
        drop(far);
        let mut said = Vec::new();
        near.read_to_end(&mut said).await.unwrap();
        assert_eq!(said, b"bye");
        assert!(near.write_all(b"?").await.is_err());
    }
}
