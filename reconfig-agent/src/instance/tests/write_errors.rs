//! Write errors that PostgreSQL survives, and that the daemon has to notice by itself.

use super::fixture::*;
use crate::instance::files::FileSystem;
use crate::instance::session::{SqlPurpose, SqlSession};
use std::path::{Path, PathBuf};
use std::process::Command;

#[tokio::test(flavor = "multi_thread")]
async fn a_primary_that_refuses_new_sessions_is_impaired_until_it_takes_them() {
    let world = World::new();
    let primary = world.primary(1).await;
    assert_eq!(primary.impairment(true), None);
    // Without its version file a database refuses new sessions, as on a full disk, while the open ones go on.
    let oid = "SELECT oid FROM pg_database WHERE datname = current_database()";
    let oid = value(&connect(&primary, "postgres").await, oid).await;
    let version = primary.paths().data.join("base").join(oid).join("PG_VERSION");
    std::fs::rename(&version, version.with_extension("away")).unwrap();
    assert!(SqlSession::open(&primary.paths().sockets, SqlPurpose::Quick).await.is_err());
    let refuses = || async { primary.impairment(true).is_some_and(|why| why.contains("no new sessions")) };
    eventually("it is impaired", refuses).await;
    std::fs::rename(version.with_extension("away"), &version).unwrap();
    eventually("it has recovered", || async { primary.impairment(true).is_none() }).await;
}

struct Mount(PathBuf);

impl Mount {
    fn new(options: &[&str], source: &Path, at: &Path) -> Option<Mount> {
        std::fs::create_dir_all(at).unwrap();
        let mounted = Command::new("mount").args(options).arg(source).arg(at).output().ok()?;
        mounted.status.success().then(|| Mount(at.to_owned()))
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

/// The device is a sparse file on a file system that is too small for it, so writeback fails. Needs the right to mount.
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_is_not_complete_after_a_write_error_that_another_flush_was_told_of() {
    let world = World::new();
    let (instance, small) = (world.instance(1), world.path().join("small"));
    let Some(_small) = Mount::new(&["-t", "tmpfs", "-o", "size=4m"], Path::new("tmpfs"), &small) else {
        return eprintln!("not tested: nothing can be mounted here");
    };
    let image = small.join("image");
    std::fs::File::create(&image).unwrap().set_len(32 << 20).unwrap();
    let made = Command::new("mkfs.ext4").args(["-q", "-F", "-O", "^has_journal"]).arg(&image).status();
    assert!(made.unwrap().success());
    let Some(_disk) = Mount::new(&["-o", "loop"], &image, &instance.paths().root) else {
        return eprintln!("not tested: there is no loop device");
    };
    let disk = instance.inner.wipe().await.unwrap();
    let flush = || FileSystem::open(&instance.paths().root).unwrap().sync();
    flush().unwrap();
    let written = std::fs::write(instance.paths().data.join("table"), vec![1; 16 << 20]);
    assert!(flush().is_err(), "no write failed: {written:?}");
    assert!(Command::new("mount").args(["-o", "remount,size=40m"]).arg(&small).status().unwrap().success());
    eventually("a new descriptor sees no error", || async { flush().is_ok() }).await;
    let refused = instance.inner.mark_complete("test", Some(disk)).await.unwrap_err().to_string();
    assert!(refused.contains("flushing the file system") && !instance.is_complete(), "{refused}");
}
