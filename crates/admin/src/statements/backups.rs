//! The statements about backups.

mod adopt;
mod jobs;
pub(super) mod point;
mod restore;
mod restore_all;
mod restored_settings;
mod show_backups;
mod show_points;
mod source;

pub use adopt::SPEC as ADOPT;
pub use jobs::{BACKUP, CREATE_POINT, VERIFY};
pub use restore::{EXPLAIN, RESTORE, RESTORE_DROPPED, UNDO, recover_from_archive};
pub use restore_all::{CLUSTER as RESTORE_CLUSTER, RestoreJob, SERVER as RESTORE_SERVER};
pub use show_backups::SPEC as SHOW_BACKUPS;
pub use show_points::SPEC as SHOW_POINTS;
pub use source::{unstored_logs, warn_of_unstored};
