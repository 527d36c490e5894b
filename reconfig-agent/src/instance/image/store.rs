//! Keeps a node's images and their spare copies ready. Without them, creations are only slower.

use super::prepared::{self, PreparedImage};
use crate::instance::files::{self, blocking};
use crate::instance::{DiskSpace, InstanceError, Postgres, TenantUsers};
use parking_lot::Mutex;
use quorate_tasks::{NextRun, Task, TaskFuture, WorkKind, WorkQueue};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

const WHAT: &str = "preparing images";
const DIRECTORY: &str = "images";
const SPARES: usize = 2;
const MIN_FREE_BYTES: u64 = 2 << 30;
/// After the daemon's start, its replicas get the machine first, unless this many creations have lacked an image.
const START_PAUSE: Duration = Duration::from_secs(60);
const MISSES_BEFORE_EARLY_BUILD: u32 = 4;
/// A spare is replaced once the creation that took it is likely to have ended.
const REFILL_PAUSE: Duration = Duration::from_secs(3);
/// How often PostgreSQL's files and the free space are checked, and a failure is retried.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);

pub struct ImageStore {
    replicas_dir: PathBuf,
    postgres: Arc<Postgres>,
    users: TenantUsers,
    started: Instant,
    majors: Mutex<BTreeMap<u32, ImageStock>>,
    wanted: Arc<Notify>,
}

#[derive(Clone, Default)]
struct ImageStock {
    image: Option<Arc<PreparedImage>>,
    misses: u32,
    paused_until: Option<Instant>,
}

impl ImageStore {
    pub fn new(replicas_dir: PathBuf, postgres: Arc<Postgres>, users: TenantUsers) -> Arc<ImageStore> {
        let majors = Mutex::new([(postgres.version().major, ImageStock::default())].into());
        Arc::new(ImageStore {
            replicas_dir,
            postgres,
            users,
            started: Instant::now(),
            majors,
            wanted: Arc::default(),
        })
    }

    pub fn task(self: Arc<Self>, queue: WorkQueue, stop: &CancellationToken) -> TaskFuture {
        Task::new("instance.prepare_images")
            .on_notify("creation", self.wanted.clone())
            .stuck_after(CHECK_INTERVAL)
            .until(stop)
            .repeat((self, queue), |(store, queue)| Box::pin(async { Ok(store.prepare_due(queue).await) }))
    }

    /// The image for a creation that begins now. Blocking.
    pub(super) fn request(&self, major: u32) -> Option<Arc<PreparedImage>> {
        let image = self.current(major);
        self.change(major, |stock| match image {
            Some(_) if stock.paused_until > Some(Instant::now()) => {}
            Some(_) => stock.paused_until = Some(Instant::now() + REFILL_PAUSE),
            None => stock.misses += 1,
        });
        self.wanted.notify_one();
        image
    }

    /// The next build removes the files.
    pub(super) fn discard(&self, major: u32) {
        self.change(major, |stock| stock.image = None);
    }

    fn change<T>(&self, major: u32, change: impl FnOnce(&mut ImageStock) -> T) -> T {
        change(self.majors.lock().entry(major).or_default())
    }

    /// Blocking.
    fn current(&self, major: u32) -> Option<Arc<PreparedImage>> {
        let image = self.change(major, |stock| stock.image.clone())?;
        (image.stamp == self.postgres.of_major(major)?.stamp()).then_some(image)
    }

    fn directory_of(&self, major: u32) -> PathBuf {
        self.replicas_dir.join(DIRECTORY).join(major.to_string())
    }

    async fn prepare_due(self: &Arc<Self>, queue: &WorkQueue) -> NextRun {
        let majors = self.majors.lock().clone();
        let mut next = CHECK_INTERVAL;
        for (major, stock) in majors {
            let after_start =
                (stock.misses < MISSES_BEFORE_EARLY_BUILD).then_some(self.started + START_PAUSE);
            let due = stock.paused_until.max(after_start);
            if let Some(wait) = due.and_then(|due| due.checked_duration_since(Instant::now())) {
                next = next.min(wait);
                continue;
            }
            let _place = queue.enter(WorkKind::Image).await;
            if let Err(error) = self.prepare(major).await {
                tracing::info!(major, %error, "no image is prepared, so new databases take longer");
                self.discard(major);
                self.change(major, |stock| stock.paused_until = Some(Instant::now() + CHECK_INTERVAL));
                let directory = self.directory_of(major);
                // The next attempt removes what is left.
                let _ = blocking(WHAT, move || prepared::remove(&directory)).await;
            }
        }
        NextRun::Within(next)
    }

    pub(crate) async fn prepare(self: &Arc<Self>, major: u32) -> Result<(), InstanceError> {
        let store = self.clone();
        let image = match blocking(WHAT, move || store.make_room().map(|()| store.current(major))).await? {
            Some(image) => image,
            None => {
                let postgres = self.postgres.of_major(major).ok_or(InstanceError::MajorMissing(major))?;
                let image = Arc::new(
                    PreparedImage::build(self.directory_of(major), postgres, &self.users.shared).await?,
                );
                self.change(major, |stock| stock.image = Some(image.clone()));
                tracing::info!(major, "an image for new databases is ready");
                image
            }
        };
        blocking(WHAT, move || {
            let present = image.spares.lock().len();
            (present..SPARES).try_for_each(|_| image.copy().map(|spare| image.spares.lock().push(spare)))
        })
        .await
    }

    /// Removes the images of an earlier daemon, and fails if this node should have none. Blocking.
    fn make_room(&self) -> Result<(), InstanceError> {
        let directory = self.replicas_dir.join(DIRECTORY);
        if self.majors.lock().values().all(|stock| stock.image.is_none()) {
            let mut images = std::fs::read_dir(&directory).into_iter().flatten().flatten();
            images.try_for_each(|image| prepared::remove(&image.path()))?;
        }
        let space = DiskSpace::of(&self.replicas_dir)
            .map_err(InstanceError::file("measuring", &self.replicas_dir))?;
        if space.free_bytes < MIN_FREE_BYTES {
            return Err(InstanceError::NotCreated(format!(
                "less than {} GiB are free",
                MIN_FREE_BYTES >> 30
            )));
        }
        // An image is built as the shared user, so a tenant that runs as that user could change it.
        let replicas = std::fs::read_dir(&self.replicas_dir).into_iter().flatten().flatten();
        let mut owners = replicas.filter_map(|replica| replica.path().join("data").metadata().ok());
        if self.users.count() > 0 && owners.any(|data| data.uid() == self.users.shared.uid()) {
            return Err(InstanceError::NotCreated(
                "a logical server has no system user of its own".to_owned(),
            ));
        }
        files::make_directory(&directory, 0o711)
    }
}
