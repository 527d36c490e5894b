//! A plain PostgreSQL in a temporary directory.

use super::login::ServerLogin;
use super::session::DriverSession;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

pub(super) struct TestServer {
    pub major: u32,
    directory: tempfile::TempDir,
}

fn program(major: u32, name: &str) -> PathBuf {
    let cache = std::env::home_dir().unwrap_or_default().join(".cache/quorate/postgres");
    let roots = [Path::new("/usr/lib/postgresql"), Path::new("/opt/quorate-postgres"), &cache];
    let found = roots.iter().map(|root| root.join(format!("{major}/bin/{name}"))).find(|path| path.exists());
    found.unwrap_or_else(|| panic!("PostgreSQL {major} is not installed: run make setup"))
}

impl TestServer {
    pub fn start(major: u32) -> TestServer {
        // The path of a Unix socket must be short.
        let server = TestServer { major, directory: tempfile::tempdir_in("/tmp").unwrap() };
        let directory = server.directory.path();
        std::fs::set_permissions(directory, std::fs::Permissions::from_mode(0o1777)).unwrap();
        server.run(
            major,
            "initdb",
            &["-U", "postgres", "-A", "trust", "--no-sync", "--locale=C", "-E", "UTF8"],
        );
        let options = format!(
            "-k {} -c listen_addresses= -c unix_socket_permissions=0700 -c fsync=off -c wal_level=logical",
            directory.display()
        );
        server.run(major, "pg_ctl", &["start", "-l", "log", "-o", &options]);
        server
    }

    fn command(&self, major: u32, name: &str) -> Command {
        let mut command = Command::new(program(major, name));
        // PostgreSQL does not run as root.
        if rustix::process::geteuid().is_root() {
            command = Command::new("setpriv");
            command.args(["--reuid=postgres", "--regid=postgres", "--init-groups"]).arg(program(major, name));
        }
        let directory = self.directory.path();
        command.current_dir(directory).env("PGHOST", directory);
        command.envs([
            ("PGDATA", "data"),
            ("PGPORT", "5432"),
            ("PGUSER", "postgres"),
            ("PGDATABASE", "postgres"),
        ]);
        command
    }

    /// Runs a program of that major against this server.
    pub fn run(&self, major: u32, name: &str, arguments: &[&str]) -> String {
        let output = self.command(major, name).args(arguments).output().unwrap();
        assert!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    pub fn psql(&self, major: u32, script: &str) {
        let file = self.directory.path().join("script");
        std::fs::write(&file, script).unwrap();
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o644)).unwrap();
        self.run(major, "psql", &["-X", "-v", "ON_ERROR_STOP=1", "-f", "script"]);
    }

    pub async fn session(&self, user: &str) -> DriverSession {
        let text = format!("host={} port=5432 user={user} dbname=postgres", self.directory.path().display());
        DriverSession::open(&ServerLogin::of_source(&text).unwrap()).await.unwrap()
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        let _ = self.command(self.major, "pg_ctl").args(["stop", "-m", "immediate"]).output();
    }
}
