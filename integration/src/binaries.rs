//! Locates the programs that tests run.

use anyhow::{Context, bail};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// The daemon under test: `QUORATE_BIN`, or `quorate` in this test's Cargo output directory.
pub fn quorate() -> anyhow::Result<PathBuf> {
    if let Some(given) = std::env::var_os("QUORATE_BIN") {
        let given = PathBuf::from(given);
        anyhow::ensure!(given.is_file(), "QUORATE_BIN={} is no file", given.display());
        return Ok(given);
    }
    built_quorate()
}

/// The daemon that was built with this program, whatever `QUORATE_BIN` says.
pub fn built_quorate() -> anyhow::Result<PathBuf> {
    if is_plain_cargo_test() {
        build_daemon()?;
    }
    let daemon = output_directory()?.join("quorate");
    anyhow::ensure!(
        daemon.is_file(),
        "{} is missing: run `make build`, or set QUORATE_BIN",
        daemon.display()
    );
    Ok(daemon)
}

/// Where Cargo puts the programs of this one's profile, such as target/debug.
pub fn output_directory() -> anyhow::Result<PathBuf> {
    let me = std::env::current_exe().context("where is this program")?;
    Ok(output_directory_of_test(&me).or(me.parent()).context("this program is in no directory")?.to_owned())
}

/// Cargo leaves tests at target/PROFILE/build/PACKAGE/HASH/out/NAME.
fn output_directory_of_test(program: &Path) -> Option<&Path> {
    let build = program.parent().filter(|directory| directory.ends_with("out"))?.ancestors().nth(3)?;
    build.parent().filter(|_| build.ends_with("build"))
}

/// Whether `cargo test` runs this program. Unlike `cargo xtask test`, it builds no other package's programs, and runs
/// tests in parallel.
pub fn is_plain_cargo_test() -> bool {
    let is_test = std::env::current_exe().is_ok_and(|me| output_directory_of_test(&me).is_some());
    is_test && std::env::var_os("CARGO").is_some() && std::env::var_os("QUORATE_TEST_SIZE").is_none()
}

/// Builds the daemon once, so that no test runs a stale one.
fn build_daemon() -> anyhow::Result<()> {
    static IS_BUILT: LazyLock<bool> = LazyLock::new(|| {
        let mut cargo = std::process::Command::new(std::env::var_os("CARGO").unwrap_or_default());
        cargo.args(["build", "--workspace", "--bin", "quorate"]);
        cargo.args((!cfg!(debug_assertions)).then_some("--release"));
        // Build scripts watch these variables, and would run again.
        for (name, _) in std::env::vars_os() {
            if ["CARGO_PKG_", "CARGO_MANIFEST_"]
                .iter()
                .any(|prefix| name.to_string_lossy().starts_with(prefix))
            {
                cargo.env_remove(name);
            }
        }
        cargo.current_dir(sources()).status().is_ok_and(|status| status.success())
    });
    anyhow::ensure!(*IS_BUILT, "the daemon could not be built");
    Ok(())
}

/// The previous release's daemon, built by `scripts/previous-release`. None if the clone lacks the history.
pub fn previous_release() -> anyhow::Result<Option<PathBuf>> {
    let script = sources().join("../scripts/previous-release");
    let output =
        std::process::Command::new(&script).output().with_context(|| format!("{}", script.display()))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    match output.status.code() {
        Some(0) => Ok(Some(PathBuf::from(String::from_utf8_lossy(&output.stdout).trim()))),
        Some(3) => {
            eprintln!("left out: {}", stderr.trim());
            Ok(None)
        }
        _ => bail!("{} failed: {stderr}", script.display()),
    }
}

/// A program of PostgreSQL: in `QUORATE_PG_BIN`, else on PATH, else in the newest of the usual directories.
pub fn postgres(program: &str) -> anyhow::Result<PathBuf> {
    let mut directories: Vec<PathBuf> = Vec::new();
    if let Some(given) = std::env::var_os("QUORATE_PG_BIN") {
        directories.push(PathBuf::from(given));
    }
    if let Some(path) = std::env::var_os("PATH") {
        directories.extend(std::env::split_paths(&path));
    }
    directories.extend(installed());
    directories
        .iter()
        .map(|d| d.join(program))
        .find(|p| p.is_file())
        .with_context(|| format!("no {program} found: run scripts/setup, or set QUORATE_PG_BIN"))
}

/// The programs of a major that `scripts/setup --majors` installs.
pub fn postgres_major(major: u32) -> anyhow::Result<PathBuf> {
    extra_postgres(&major.to_string())
        .with_context(|| format!("no PostgreSQL {major}: run scripts/setup --majors"))
}

/// The programs of PostgreSQL 18 with PostGIS and pgvector, which `scripts/setup --regress` installs by micromamba.
pub fn postgres_with_extensions() -> Option<PathBuf> {
    extra_postgres("18-extensions")
}

fn extra_postgres(name: &str) -> Option<PathBuf> {
    let roots = [Some("/opt/quorate-postgres".into()), cache().map(|cache| cache.join("postgres"))];
    roots
        .into_iter()
        .flatten()
        .map(|root| root.join(name).join("bin"))
        .find(|bin| bin.join("postgres").is_file())
}

pub fn minio() -> Option<PathBuf> {
    Some(cache()?.join("minio/bin/minio")).filter(|program| program.is_file())
}

/// `/usr/lib/postgresql/*/bin`, newest first.
fn installed() -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir("/usr/lib/postgresql") else { return Vec::new() };
    let mut versions: Vec<(u32, PathBuf)> = entries
        .flatten()
        .filter_map(|e| Some((e.file_name().to_str()?.parse().ok()?, e.path().join("bin"))))
        .collect();
    versions.sort_by_key(|(version, _)| std::cmp::Reverse(*version));
    versions.into_iter().map(|(_, bin)| bin).collect()
}

/// A Python that can import psycopg: `QUORATE_PYTHON`, the venv that scripts/setup makes, or the system's.
pub fn python() -> anyhow::Result<PathBuf> {
    let mut candidates: Vec<PathBuf> = Vec::new();
    candidates.extend(std::env::var_os("QUORATE_PYTHON").map(PathBuf::from));
    candidates.extend(cache().map(|c| c.join("venv/bin/python")));
    candidates.push(PathBuf::from("python3"));
    candidates.push(PathBuf::from("/usr/bin/python3"));
    candidates
        .into_iter()
        .find(|python| {
            std::process::Command::new(python)
                .args(["-c", "import psycopg"])
                .stderr(std::process::Stdio::null())
                .status()
                .is_ok_and(|status| status.success())
        })
        .context("no Python with psycopg: run scripts/setup, or set QUORATE_PYTHON")
}

/// Patroni's bin directory: `QUORATE_PATRONI_BIN`, or the venv of `scripts/setup --bench`. For root, that
/// venv is in /var/cache so that `postgres` can read it.
pub fn patroni() -> anyhow::Result<PathBuf> {
    let mut candidates: Vec<PathBuf> = Vec::new();
    candidates.extend(std::env::var_os("QUORATE_PATRONI_BIN").map(PathBuf::from));
    candidates.push(PathBuf::from("/var/cache/quorate/patroni/bin"));
    candidates.extend(cache().map(|c| c.join("patroni/bin")));
    let found =
        candidates.into_iter().find(|d| d.join("patroni").is_file() && d.join("patronictl").is_file());
    found.context("no Patroni: run scripts/setup --bench, or set QUORATE_PATRONI_BIN")
}

/// A program on PATH, in /usr/bin or in /usr/sbin.
pub fn system(program: &str) -> anyhow::Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut directories: Vec<PathBuf> = std::env::split_paths(&path).collect();
    directories.extend(["/usr/bin", "/usr/sbin"].map(PathBuf::from));
    let found = directories.iter().map(|d| d.join(program)).find(|p| p.is_file());
    found.with_context(|| format!("no {program} found: run scripts/setup --bench"))
}

/// The cache directory of scripts/setup.
pub fn cache() -> Option<PathBuf> {
    let cache = std::env::var_os("XDG_CACHE_HOME")
        .map(PathBuf::from)
        .or_else(|| std::env::var_os("HOME").map(|home| Path::new(&home).join(".cache")));
    cache.map(|c| c.join("quorate"))
}

/// Under root, instances and other servers run as `postgres`.
pub fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// This package's directory. It is read at run time, because clones may share a target directory and the one
/// that compiled the test may be gone.
pub fn sources() -> PathBuf {
    let given = std::env::var_os("CARGO_MANIFEST_DIR").map(PathBuf::from);
    given.unwrap_or_else(|| PathBuf::from(env!("CARGO_MANIFEST_DIR")))
}
