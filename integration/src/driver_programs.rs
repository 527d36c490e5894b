//! Finds and builds the driver test programs in `integration/drivers`.

use crate::{Endpoint, binaries, driver, size};
use anyhow::{Context, ensure};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::process::Command;

/// The first build also compiles dependencies.
const BUILD_LIMIT: Duration = Duration::from_secs(600);

/// Where distributions put JDBC's driver.
const JARS: [&str; 3] = [
    "/usr/share/java/postgresql.jar",
    "/usr/share/java/postgresql-jdbc.jar",
    "/usr/share/java/postgresql-jdbc/postgresql.jar",
];
/// Where distributions put packages of Node, and sources of Go.
const NODE_PACKAGES: &str = "/usr/share/nodejs";
const GO_PACKAGES: &str = "/usr/share/gocode";

/// A driver test program. It takes a URL and the path of a file whose creation stops it.
pub struct DriverProgram {
    pub drivers: &'static [&'static str],
    path: PathBuf,
    args: Vec<PathBuf>,
    variables: Vec<(&'static str, PathBuf)>,
}

/// The programs that can run on this machine.
pub struct DriverPrograms {
    pub all: Vec<DriverProgram>,
    _built: tempfile::TempDir,
}

impl DriverProgram {
    fn new(drivers: &'static [&'static str], path: impl Into<PathBuf>) -> DriverProgram {
        DriverProgram { drivers, path: path.into(), args: Vec::new(), variables: Vec::new() }
    }

    fn with(mut self, words: impl IntoIterator<Item = PathBuf>) -> DriverProgram {
        self.args.extend(words);
        self
    }

    /// Runs the program and returns its output.
    pub async fn run(&self, url: &str, stop: &Path, limit: Duration) -> anyhow::Result<String> {
        let mut command = Command::new(&self.path);
        command.args(&self.args).arg(url).arg(stop).envs(self.variables.clone());
        driver::without_defaults(&mut command);
        let output = driver::run(command, "", limit).await?;
        ensure!(output.success, "{:?} failed:\n{}{}", self.drivers, output.out, output.err);
        Ok(output.out)
    }
}

impl DriverPrograms {
    /// A missing driver is an error where apt could install it. Elsewhere it is reported and skipped. The quick size
    /// takes only the Python drivers and JDBC, which need no build.
    pub async fn prepare() -> anyhow::Result<DriverPrograms> {
        let built = tempfile::tempdir()?;
        let sources = binaries::sources().join("drivers");
        let python = python(&sources)?;
        let mut missing = Vec::new();
        if !python.drivers.contains(&"asyncpg") {
            missing.push("asyncpg");
        }
        let (mut all, mut others) = (vec![python], vec![("JDBC", java(&sources))]);
        if size::is_full() {
            all.push(rust(&sources).await?);
            others.extend([("node-pg", node(&sources)), ("pq", go(&sources, built.path()).await?)]);
        }
        for (driver, found) in others {
            match found {
                Some(program) => all.push(program),
                None => missing.push(driver),
            }
        }
        if !missing.is_empty() {
            ensure!(!apt_can_install(), "no {missing:?} here: run scripts/setup --drivers");
            eprintln!("left out, not installed: {missing:?}");
        }
        Ok(DriverPrograms { all, _built: built })
    }

    /// Runs and checks the programs of docs/examples.md, with these nodes as their hosts. Returns a line for each.
    pub async fn run_examples(&self, nodes: &[Endpoint], limit: Duration) -> anyhow::Result<String> {
        let login = nodes.first().context("no node")?;
        let mut command = Command::new(binaries::python()?);
        command.arg(binaries::sources().join("drivers/examples.py"));
        command.args(apt_can_install().then_some("--all"));
        command.arg("--psql").arg(binaries::postgres("psql")?);
        command.arg("--rust").arg(rust_target()?.join("debug/pay"));
        command.args(nodes.iter().map(|node| format!("{}:{}", node.host, node.port)));
        driver::without_defaults(&mut command);
        command.env("PGUSER", &login.user).env("PGPASSWORD", &login.password);
        command.env("PGDATABASE", &login.database);
        // The script takes each of these as the sign that its driver is here.
        command.env_remove("CLASSPATH").env_remove("NODE_PATH").env_remove("GOPATH");
        command.envs(self.all.iter().flat_map(|program| program.variables.clone()));
        let output = driver::run(command, "", limit).await?;
        ensure!(output.success, "the examples failed:\n{}{}", output.out, output.err);
        Ok(output.out)
    }
}

fn apt_can_install() -> bool {
    let may_install = rustix::process::geteuid().is_root() || binaries::system("sudo").is_ok();
    may_install && binaries::system("apt-get").is_ok()
}

/// asyncpg is optional, because some systems do not package it.
fn python(sources: &Path) -> anyhow::Result<DriverProgram> {
    let python = binaries::python()?;
    let asked = std::process::Command::new(&python).args(["-c", "import asyncpg"]).output()?;
    let drivers: &[&str] =
        if asked.status.success() { &["psycopg", "pipelines", "asyncpg"] } else { &["psycopg", "pipelines"] };
    Ok(DriverProgram::new(drivers, python).with([sources.join("sessions.py")]))
}

pub fn jdbc() -> Option<PathBuf> {
    JARS.map(PathBuf::from).into_iter().find(|jar| jar.is_file())
}

fn java(sources: &Path) -> Option<DriverProgram> {
    // Running a source file needs the JDK.
    binaries::system("javac").ok()?;
    let java = binaries::system("java").ok()?;
    let jar = jdbc()?;
    let words = ["-XX:TieredStopAtLevel=1".into(), sources.join("Sessions.java")];
    let mut program = DriverProgram::new(&["JDBC"], java).with(words);
    program.variables.push(("CLASSPATH", jar));
    Some(program)
}

fn node(sources: &Path) -> Option<DriverProgram> {
    let node = binaries::system("node").ok()?;
    let candidates = [binaries::cache().map(|c| c.join("node")), Some(NODE_PACKAGES.into())];
    let packages = candidates.into_iter().flatten().find(|c| c.join("pg").is_dir())?;
    let mut program = DriverProgram::new(&["node-pg"], node).with([sources.join("sessions.js")]);
    program.variables.push(("NODE_PATH", packages));
    Some(program)
}

async fn go(sources: &Path, built: &Path) -> anyhow::Result<Option<DriverProgram>> {
    let Ok(go) = binaries::system("go") else { return Ok(None) };
    if !Path::new(GO_PACKAGES).join("src/github.com/lib/pq").is_dir() {
        return Ok(None);
    }
    let mut program = DriverProgram::new(&["pq"], built.join("sessions-go"));
    // Distributions package Go sources for GOPATH, not as modules.
    program.variables = vec![("GO111MODULE", "off".into()), ("GOPATH", GO_PACKAGES.into())];
    let mut command = Command::new(go);
    command.envs(program.variables.clone());
    command.args(["build", "-o"]).arg(&program.path).arg(sources.join("sessions.go"));
    build(command).await?;
    Ok(Some(program))
}

/// The Rust drivers are built within the workspace's target directory, which clones may share.
fn rust_target() -> anyhow::Result<PathBuf> {
    Ok(crate::binaries::output_directory()?.with_file_name("drivers"))
}

async fn rust(sources: &Path) -> anyhow::Result<DriverProgram> {
    let target = rust_target()?;
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.args(["build", "--quiet", "--locked", "--manifest-path"]).arg(sources.join("rust/Cargo.toml"));
    command.arg("--target-dir").arg(&target);
    build(command).await?;
    Ok(DriverProgram::new(&["tokio-postgres", "sqlx"], target.join("debug/sessions")))
}

async fn build(command: Command) -> anyhow::Result<()> {
    let shown = format!("{:?}", command.as_std());
    let output = driver::run(command, "", BUILD_LIMIT).await?;
    ensure!(output.success, "{shown}:\n{}{}", output.out, output.err);
    Ok(())
}
