//! The noisy tenant's clients. They try again at once, whatever they are told.

use anyhow::anyhow;
use quorate_integration::Endpoint;
use quorate_integration::throttling::Refusal;
use std::cell::{Cell, RefCell};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

pub const SCHEMA: &str = "CREATE TABLE bulk (id int, pad text)";
/// Stands for the network between a client and the machine.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum NoiseKind {
    Cpu,
    Inserts,
    Sorts,
    Logins,
    FullDisk,
}

impl NoiseKind {
    pub const ALL: [NoiseKind; 5] = [Self::Cpu, Self::Inserts, Self::Sorts, Self::Logins, Self::FullDisk];

    pub fn name(self) -> &'static str {
        match self {
            Self::Cpu => "CPU hogs",
            Self::Inserts => "bulk inserts",
            Self::Sorts => "spilling sorts",
            Self::Logins => "connection storm",
            Self::FullDisk => "a full disk",
        }
    }

    fn statement(self) -> &'static str {
        match self {
            Self::Cpu => "SELECT sum(g) FROM (SELECT generate_series(1, 1000000) AS g) x",
            Self::Inserts | Self::FullDisk => {
                "INSERT INTO bulk SELECT g, repeat('x', 200) FROM generate_series(1, 5000) g"
            }
            Self::Sorts => {
                "SELECT count(*) FROM (SELECT md5(generate_series(1, 150000)::text) ORDER BY 1 OFFSET 0) x"
            }
            Self::Logins => "SELECT 1",
        }
    }
}

#[derive(Debug)]
pub struct Work {
    pub done_per_second: f64,
    pub failed_per_second: f64,
}

pub struct Noise {
    stop: oneshot::Sender<()>,
    thread: JoinHandle<anyhow::Result<Work>>,
}

impl Noise {
    /// The clients are spread over the databases.
    pub fn start(kind: NoiseKind, databases: &[Endpoint], clients: usize) -> anyhow::Result<Noise> {
        let ((stop, stopped), databases) = (oneshot::channel(), databases.to_vec());
        let thread = std::thread::Builder::new().spawn(move || {
            // Real clients have machines of their own, and these must not delay the quiet ones' clients.
            rustix::process::setpriority_process(Some(rustix::thread::gettid()), 10)?;
            tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?
                .block_on(run(kind, &databases, clients, stopped))
        })?;
        Ok(Noise { stop, thread })
    }

    /// Fails if an error with a code did not decode.
    pub fn stop(self) -> anyhow::Result<Work> {
        drop(self.stop);
        self.thread.join().map_err(|_| anyhow!("the noise panicked"))?
    }
}

async fn run(
    kind: NoiseKind,
    databases: &[Endpoint],
    clients: usize,
    stopped: oneshot::Receiver<()>,
) -> anyhow::Result<Work> {
    let (done, failed, undecoded) = (Cell::new(0u32), Cell::new(0u32), RefCell::new(None));
    let client = async |at: usize| {
        let (tenant, mut kept) = (&databases[at % databases.len()], None);
        loop {
            let attempt = async {
                let session = match kept.take() {
                    Some(session) => session,
                    None => tenant.connect().await?,
                };
                let outcome = session.rows(kind.statement()).await;
                kept =
                    Some(session).filter(|session| kind != NoiseKind::Logins && !session.client.is_closed());
                outcome
            };
            let Err(error) = attempt.await else {
                done.set(done.get() + 1);
                continue;
            };
            failed.set(failed.get() + 1);
            if error
                .as_db_error()
                .and_then(|error| error.detail())
                .is_some_and(|detail| detail.starts_with("code="))
                && let Err(fault) = Refusal::of(&error)
            {
                undecoded.replace(Some(fault));
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    };
    let began = Instant::now();
    tokio::select! {
        _ = futures::future::join_all((0..clients).map(client)) => {}
        _ = stopped => {}
    }
    let rate = |count: Cell<u32>| f64::from(count.get()) / began.elapsed().as_secs_f64();
    undecoded
        .into_inner()
        .map_or(Ok(Work { done_per_second: rate(done), failed_per_second: rate(failed) }), Err)
}
