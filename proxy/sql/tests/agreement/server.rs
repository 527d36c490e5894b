//! A PostgreSQL in a temporary directory. Its client feeds the framer in random chunks, and so tests that too.

use crate::texts::Texts;
use bytes::BytesMut;
use quorate_pg_wire::{column, error_field, query, split_message, startup_message};
use std::io::{BufReader, Read, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;

/// Returns the program directories of the installed majors; in the quick run only the oldest and the newest.
pub fn majors() -> Vec<PathBuf> {
    let own = std::env::var_os("QUORATE_PG_BIN").map(PathBuf::from);
    let cache = std::env::home_dir().unwrap_or_default().join(".cache/quorate/postgres");
    let roots = [Path::new("/usr/lib/postgresql"), Path::new("/opt/quorate-postgres"), &cache];
    let of = |major: u32| {
        roots.iter().map(|root| root.join(format!("{major}/bin"))).find(|bin| bin.join("postgres").exists())
    };
    let mut found = Vec::from_iter(own.into_iter().chain((15..=18).filter_map(of)));
    if found.len() > 2 && std::env::var("QUORATE_TEST_SIZE").as_deref() != Ok("full") {
        found.drain(1..found.len() - 1);
    }
    assert!(!found.is_empty(), "no PostgreSQL: run make setup, or set QUORATE_PG_BIN");
    found
}

/// The first column of a statement's result.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Row {
    pub name: String,
    pub value: String,
}

struct Instance {
    programs: PathBuf,
    directory: TempDir,
}

impl Instance {
    fn command(&self, program: &str) -> Command {
        let directory = self.directory.path();
        let mut command = Command::new(self.programs.join(program));
        // PostgreSQL does not run as root.
        if directory.metadata().unwrap().uid() == 0 {
            command = Command::new("setpriv");
            command
                .args(["--reuid=postgres", "--regid=postgres", "--init-groups"])
                .arg(self.programs.join(program));
        }
        command.current_dir(directory).env("PGDATA", "data").env("PGHOST", directory).env("PGPORT", "5432");
        command
    }

    fn run(&self, program: &str, arguments: &[&str]) -> String {
        let output = self.command(program).args(arguments).output().unwrap();
        let log = || std::fs::read_to_string(self.directory.path().join("log")).unwrap_or_default();
        assert!(output.status.success(), "{program}: {}{}", String::from_utf8_lossy(&output.stderr), log());
        String::from_utf8(output.stdout).unwrap()
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        let _ = self.command("pg_ctl").args(["stop", "-m", "immediate"]).output();
    }
}

pub struct Server {
    socket: BufReader<UnixStream>,
    buffer: BytesMut,
    chunks: Texts,
    instance: Instance,
}

impl Server {
    pub fn start(programs: &Path, config: &str) -> Server {
        // The path of a Unix socket must be short.
        let parent = Some(std::env::temp_dir()).filter(|path| path.as_os_str().len() < 40);
        let directory = tempfile::tempdir_in(parent.unwrap_or("/tmp".into())).unwrap();
        let instance = Instance { programs: programs.to_owned(), directory };
        let path = instance.directory.path();
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o1777)).unwrap();
        instance.run("initdb", &["-U", "postgres", "-A", "trust", "--no-sync", "--locale=C", "-E", "UTF8"]);
        let config = format!(
            "{config}listen_addresses = ''\nunix_socket_directories = '{}'\nunix_socket_permissions = 0700\n\
             fsync = off\nlog_min_messages = fatal\n",
            path.display()
        );
        std::fs::write(path.join("data/postgresql.conf"), config).unwrap();
        instance.run("pg_ctl", &["start", "-l", "log"]);
        let socket = UnixStream::connect(path.join(".s.PGSQL.5432")).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let mut server = Server {
            socket: BufReader::new(socket),
            buffer: BytesMut::new(),
            chunks: Texts::new(true),
            instance,
        };
        server.exchange(&startup_message([("user", "postgres")]).unwrap()).unwrap();
        server
    }

    /// Returns one row for each statement, or the error's message.
    pub fn run(&mut self, text: &str) -> Result<Vec<Row>, String> {
        self.exchange(&query(text).unwrap())
    }

    pub fn psql(&self, conninfo: &str, statement: &str) -> String {
        let conninfo = format!("user=postgres dbname=postgres client_encoding=UTF8 {conninfo}");
        self.instance.run("psql", &["-XAt", "-d", &conninfo, "-c", statement])
    }

    fn exchange(&mut self, request: &[u8]) -> Result<Vec<Row>, String> {
        self.socket.get_mut().write_all(request).unwrap();
        let text = |bytes: Option<&[u8]>| String::from_utf8(bytes.unwrap_or_default().to_vec()).unwrap();
        let mut rows = Vec::new();
        let mut row = Row::default();
        let mut error = None;
        loop {
            match split_message(&mut self.buffer, 1 << 16).unwrap() {
                Some((b'T', body)) => row.name = text(body[2..].split(|byte| *byte == 0).next()),
                Some((b'D', body)) => row.value = text(column(&body, 0)),
                Some((b'C', _)) => rows.push(std::mem::take(&mut row)),
                Some((b'E', body)) => error = Some(error_field(&body, b'M').unwrap()),
                Some((b'Z', _)) => return error.map_or(Ok(rows), Err),
                Some(_) => {}
                None => {
                    let mut chunk = vec![0; self.chunks.chunk(200)];
                    let length = self.socket.read(&mut chunk).unwrap();
                    assert!(length > 0, "the server closed the connection: {error:?}");
                    self.buffer.extend_from_slice(&chunk[..length]);
                }
            }
        }
    }
}
