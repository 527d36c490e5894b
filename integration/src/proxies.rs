//! Starts PgBouncer and HAProxy, which Quorate's proxy is compared with.

use crate::{binaries, document, service};
use std::path::Path;
use std::process::Command;

/// Returns its pid. `databases` and `settings` are lines of its file. `secret` is the password or the SCRAM verifier
/// of the user `demo`.
pub fn pgbouncer(
    directory: &Path,
    port: u16,
    secret: &str,
    databases: &str,
    settings: &str,
) -> anyhow::Result<u32> {
    let (users, file) = (directory.join("users.txt"), directory.join(format!("pgbouncer-{port}.ini")));
    std::fs::write(&users, format!("\"demo\" \"{secret}\"\n"))?;
    let config = format!(
        "[databases]\n{databases}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n\
         auth_type = scram-sha-256\nauth_file = {}\nlog_connections = 0\nlog_disconnections = 0\nlog_stats = 0\n{settings}\n",
        users.display(),
    );
    std::fs::write(&file, config)?;
    let args = ["-q".into(), file.display().to_string()];
    service::spawn(&binaries::system("pgbouncer")?, &args, directory, &file.with_extension("log"))
}

/// Returns its pid. `backend` is the lines of the section `primary`, which more sections may follow.
pub fn haproxy(directory: &Path, port: u16, backend: &str) -> anyhow::Result<u32> {
    let file = directory.join("haproxy.cfg");
    let config = format!(
        "global\n  maxconn 2000\ndefaults\n  mode tcp\n  timeout connect 5s\n  timeout client 1h\n  timeout server 1h\n\
         listen primary\n  bind 127.0.0.1:{port}\n{backend}\n"
    );
    std::fs::write(&file, config)?;
    let args = ["-db".into(), "-f".into(), file.display().to_string()];
    service::spawn(&binaries::system("haproxy")?, &args, directory, &file.with_extension("log"))
}

pub fn versions() -> String {
    let first_words = |program: &str, argument: &str, count: usize| {
        let output =
            binaries::system(program).map(|path| document::output_of(Command::new(path).arg(argument)));
        output.unwrap_or_default().split_whitespace().take(count).collect::<Vec<_>>().join(" ")
    };
    format!("{}; {}", first_words("pgbouncer", "--version", 2), first_words("haproxy", "-v", 3))
}
