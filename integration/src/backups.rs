//! Waits for archives, restores from them, and finds their objects.

use crate::admin::{AdminClient, AdminRow};
use crate::operations::OPERATION_LIMIT;
use crate::wait;
use anyhow::{Context, ensure};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

/// Limit for an archive to change its state, including a base backup and the pauses after failures.
pub const ARCHIVE_LIMIT: Duration = Duration::from_secs(90);

/// The row of SHOW BACKUPS for the archive that `database` writes, or else for its last one.
pub async fn row(admin: &AdminClient, database: &str) -> anyhow::Result<AdminRow> {
    let rows = admin.rows(&format!("SHOW BACKUPS {database}")).await?;
    rows.into_iter().next().with_context(|| format!("SHOW BACKUPS has no row for {database}"))
}

pub async fn wait_state(admin: &AdminClient, database: &str, state: &str) -> anyhow::Result<AdminRow> {
    wait::until(&format!("the archive of {database} is {state}"), ARCHIVE_LIMIT, async || {
        let row = row(admin, database).await?;
        Ok(if row.text("state")? == state { Ok(row) } else { Err(row) })
    })
    .await
}

/// The column `kind` of SHOW RESTORE POINTS.
pub async fn kinds_of_points(admin: &AdminClient, database: &str) -> anyhow::Result<Vec<String>> {
    let rows = admin.rows(&format!("SHOW RESTORE POINTS {database}")).await?;
    rows.iter().map(|row| row.text("kind")).collect()
}

/// Runs `RESTORE DATABASE` with these words, to its end.
pub async fn restore(admin: &AdminClient, words: &str) -> anyhow::Result<()> {
    admin.run_operation(&format!("RESTORE DATABASE {words}"), OPERATION_LIMIT).await
}

pub fn as_of(time: SystemTime) -> String {
    format!("AS OF '{}'", humantime::format_rfc3339_micros(time))
}

/// The files below `folder`, in the order of their names.
pub fn objects(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            found.extend(objects(&entry.path()));
        } else {
            found.push(entry.path());
        }
    }
    found.sort();
    found
}

/// A recovery key, made as the manual says.
pub struct RecoveryKey {
    pub file: PathBuf,
    pub public: String,
    /// The file's text.
    pub secret: String,
}

impl RecoveryKey {
    /// `make setup` cannot install them without root. A test that needs them then says that it is left out.
    pub fn lacks_tools() -> bool {
        let lacks =
            ["age-keygen", "zstd"].iter().any(|tool| Command::new(tool).arg("--version").output().is_err());
        if lacks {
            eprintln!("left out: it needs age and zstd");
        }
        lacks
    }

    pub fn generate(file: PathBuf) -> anyhow::Result<RecoveryKey> {
        let made = Command::new("age-keygen").arg("-o").arg(&file).output();
        let made = made.context("age-keygen is missing; `make setup` installs it")?;
        ensure!(made.status.success(), "age-keygen: {}", String::from_utf8_lossy(&made.stderr));
        let secret = std::fs::read_to_string(&file)?;
        let public =
            secret.split_whitespace().find(|word| word.starts_with("age1")).context("a public key")?;
        Ok(RecoveryKey { file, public: public.to_owned(), secret })
    }

    /// The words that read a store with this key.
    pub fn opens(&self, address: &str) -> String {
        format!("FROM ARCHIVE '{address}' RECOVERY KEY '{}'", self.secret)
    }
}
