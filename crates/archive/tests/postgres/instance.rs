//! A stock PostgreSQL in a temporary directory, which ends with its handle.

use quorate_model::Lsn;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio_postgres::{Client, NoTls};

const WAIT_LIMIT: Duration = Duration::from_secs(120);
const SETTINGS: &str = "listen_addresses = ''\nfsync = off\nshared_buffers = 16MB\ntrack_commit_timestamp = on\n\
    wal_keep_size = 1GB\nwal_retrieve_retry_interval = 20ms\nautovacuum = off\nmax_prepared_transactions = 2\n";

/// The program directories of the installed majors, oldest first; in the quick run only the oldest and the newest.
/// scripts/setup installs them.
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

pub fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Root's ids are replaced by those of the user postgres.
fn owner() -> [u32; 2] {
    let is_root = rustix::process::geteuid().is_root();
    ["-u", "-g"].map(|which| {
        run(Command::new("id").arg(which).args(is_root.then_some("postgres"))).trim().parse().unwrap()
    })
}

pub fn as_owner(program: impl AsRef<std::ffi::OsStr>) -> Command {
    let (mut command, [user, group]) = (Command::new(program), owner());
    command.uid(user).gid(group).current_dir("/");
    command
}

pub fn hand_over(path: &Path) {
    let [user, group] = owner();
    run(Command::new("chown").arg("-R").arg(format!("{user}:{group}")).arg(path));
}

pub async fn until<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(found) = look().await {
            return found;
        }
        assert!(began.elapsed() < WAIT_LIMIT, "waited in vain until {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

pub struct Instance {
    pub bin: PathBuf,
    pub home: TempDir,
    postmaster: Option<Child>,
}

impl Instance {
    /// With an empty data directory.
    pub fn empty(bin: &Path) -> Instance {
        let instance = Instance { bin: bin.to_owned(), home: tempfile::tempdir().unwrap(), postmaster: None };
        std::fs::create_dir(instance.data()).unwrap();
        std::fs::set_permissions(instance.data(), std::fs::Permissions::from_mode(0o700)).unwrap();
        hand_over(instance.home.path());
        instance
    }

    pub async fn primary(bin: &Path) -> Instance {
        let mut instance = Instance::empty(bin);
        let options =
            ["-k", "--no-sync", "--locale=C", "--wal-segsize=1", "-U", "quorate", "-A", "trust", "-D"];
        run(as_owner(bin.join("initdb")).args(options).arg(instance.data()));
        instance.start(None);
        instance.session().await;
        instance
    }

    pub async fn standby_of(primary: &Instance) -> Instance {
        let mut instance = Instance::empty(&primary.bin);
        let mut copy = as_owner(primary.bin.join("pg_basebackup"));
        run(copy
            .args(["-U", "quorate", "-c", "fast", "--no-sync", "-h"])
            .arg(primary.home.path())
            .arg("-D")
            .arg(instance.data()));
        std::fs::write(instance.data().join("standby.signal"), "").unwrap();
        instance.start(Some(primary.home.path()));
        instance.session().await;
        instance
    }

    pub fn data(&self) -> PathBuf {
        self.home.path().join("data")
    }

    fn configure(&self, upstream: Option<&Path>) {
        let upstream =
            upstream.map(|path| format!("primary_conninfo = 'host={} user=quorate'\n", path.display()));
        std::fs::write(
            self.data().join("postgresql.conf"),
            SETTINGS.to_owned() + &upstream.unwrap_or_default(),
        )
        .unwrap();
    }

    /// `upstream` is the directory of its primary's socket.
    pub fn start(&mut self, upstream: Option<&Path>) {
        self.configure(upstream);
        hand_over(self.home.path());
        let log =
            std::fs::File::options().create(true).append(true).open(self.home.path().join("log")).unwrap();
        let mut command = as_owner(self.bin.join("postgres"));
        command.arg("-D").arg(self.data()).arg("-k").arg(self.home.path()).stdin(Stdio::null()).stderr(log);
        self.postmaster = Some(command.spawn().unwrap());
    }

    pub async fn session(&self) -> Client {
        let mut config = tokio_postgres::Config::new();
        config.host_path(self.home.path()).user("quorate").dbname("postgres");
        let (client, connection) =
            until("the instance takes a login", async || config.connect(NoTls).await.ok()).await;
        tokio::spawn(connection);
        client
    }

    /// The first column of the last row. NULL, and no row, are empty.
    pub async fn value(&self, sql: &str) -> String {
        let messages = self.session().await.simple_query(sql).await.unwrap();
        let last = messages.iter().rev().find_map(|message| match message {
            tokio_postgres::SimpleQueryMessage::Row(row) => Some(row.get(0).unwrap_or_default().to_owned()),
            _ => None,
        });
        last.unwrap_or_default()
    }

    pub async fn replay_to(&self, lsn: Lsn) {
        let sql = format!("SELECT pg_last_wal_replay_lsn() >= '{lsn}'");
        until(&format!("replay is at {lsn}"), async || (self.value(&sql).await == "t").then_some(())).await;
    }

    pub async fn promote(&self) {
        assert_eq!(self.value("SELECT pg_promote(true, 120)").await, "t");
    }

    /// As in a crash.
    pub fn kill(&mut self) {
        if let Some(mut postmaster) = self.postmaster.take() {
            let _ = rustix::process::kill_process(
                rustix::process::Pid::from_child(&postmaster),
                rustix::process::Signal::QUIT,
            );
            postmaster.wait().unwrap();
        }
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.home.path().join("log")).unwrap_or_default();
            eprintln!("{}:", self.home.path().display());
            Vec::from_iter(log.lines().rev().take(8))
                .into_iter()
                .rev()
                .for_each(|line| eprintln!("    {line}"));
        }
    }
}
