//! Creates replicas from an image: the data directory of an empty database, which each node prepares in advance.
//!
//! Equal installations build equal images. So a secondary takes its own node's copy, gets the [`DataHead`] that the
//! primary began with, and streams the rest as WAL. After any mismatch or failure, initdb or a base backup runs instead.

mod head;
mod prepared;
mod store;

pub use store::ImageStore;

use super::error::InstanceError;
use super::files::{self, blocking};
use super::lifecycle::StartRole;
use super::{Inner, Instance};
use head::DataHead;
use prepared::PreparedImage;
use quorate_model::Capacity;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The database in an image that becomes the tenant's.
pub(super) const BLANK_DATABASE: &str = "quorate_blank";
const WHAT: &str = "using an image";

/// What a primary began with.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ImageOrigin {
    digest: Vec<u8>,
    head: DataHead,
    capacity: Capacity,
}

impl Instance {
    pub fn set_images(&self, images: Arc<ImageStore>) {
        self.inner.images.get_or_init(|| images);
    }

    /// `None` unless this daemon has created the primary from an image.
    pub fn image_origin(&self) -> Option<ImageOrigin> {
        self.inner.image_origin.lock().clone().filter(|_| self.is_complete())
    }

    /// Like [`Instance::seed`], for a primary that still has all its WAL. False if a base backup is needed instead.
    pub async fn seed_from_image(&self, origin: Option<ImageOrigin>) -> Result<bool, InstanceError> {
        let inner = &self.inner;
        let _only_one = inner.lifecycle.lock().await;
        let Some((image, origin)) = inner.request_image().await.zip(origin) else { return Ok(false) };
        if image.digest != origin.digest {
            tracing::info!(replica = %inner.replica, "the primary's image differs: its node has another PostgreSQL or other locales");
            return Ok(false);
        }
        self.wipe_for_seed().await?;
        if !inner.install_image(image, origin.head).await? {
            return Ok(false);
        }
        inner.prepare(StartRole::Standby).await?;
        self.request_capacity(origin.capacity);
        inner.mark_complete("image", None).await.map(|()| true)
    }
}

impl Inner {
    /// Fills a primary's empty data directory. False if initdb is needed instead.
    pub(super) async fn create_from_image(self: &Arc<Self>) -> Result<bool, InstanceError> {
        let Some(image) = self.request_image().await else { return Ok(false) };
        // As in initdb's identifiers, the upper half is the time.
        let identifier = (quorate_clock::unix_ms() / 1_000) << 32 | u64::from(rand::random::<u32>());
        let head = image
            .head
            .with_identifier(identifier)
            .map_err(InstanceError::file("creating", &self.paths.data))?;
        let origin = ImageOrigin {
            digest: image.digest.clone(),
            head: head.clone(),
            capacity: self.requested_capacity(),
        };
        let is_installed = self.install_image(image, head).await?;
        *self.image_origin.lock() = is_installed.then_some(origin);
        Ok(is_installed)
    }

    async fn request_image(&self) -> Option<Arc<PreparedImage>> {
        let store = self.images.get()?.clone();
        let major = self.pg.version().major;
        blocking(WHAT, move || Ok(store.request(major))).await.ok()?
    }

    /// Durably replaces the empty data directory with a copy. False, with the directory unchanged, if that fails.
    async fn install_image(
        self: &Arc<Self>,
        image: Arc<PreparedImage>,
        head: DataHead,
    ) -> Result<bool, InstanceError> {
        let inner = self.clone();
        blocking(WHAT, move || {
            let spare = image.spares.lock().pop();
            let moved = spare.map_or_else(|| image.copy(), Ok).and_then(|copy| {
                let moved = head.write(&copy).and_then(|()| std::fs::rename(&copy, &inner.paths.data));
                moved.map_err(InstanceError::file("using", &copy))
            });
            if let Err(error) = moved {
                tracing::warn!(replica = %inner.replica, %error, "an image cannot be used, and will be built again");
                inner.images.get().inspect(|store| store.discard(inner.pg.version().major));
                return Ok(false);
            }
            inner.paths.take_over(&inner.user)?;
            files::sync_directory(&inner.paths.root)?;
            files::sync_parent(&inner.paths.root).map(|()| true)
        })
        .await
    }
}
