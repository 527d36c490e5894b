//! Damages a table's file on one replica, behind PostgreSQL's back.

use crate::admin::{DatabaseView, ReplicaRow};
use crate::cluster::HEAL_LIMIT;
use crate::{Cluster, DEMO_DATABASE, copies, wait};
use anyhow::{Context, ensure};
use std::fs::Permissions;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::PathBuf;

/// Reads every row of the table.
pub const DIGEST: &str = "SELECT count(*) || ' rows, hash ' || sum(hashtext(filler)) FROM damaged";

#[derive(Clone, Copy, Debug)]
pub enum FileDamage {
    /// The number chooses the bit.
    FlipBit(u64),
    Shorten,
    Delete,
    /// Takes all permissions from the file.
    Forbid,
}

/// The table `damaged`, which is on the disks of all replicas, so that no checkpoint writes over the damage.
pub struct VictimTable {
    file: PathBuf,
    digest: String,
}

impl VictimTable {
    pub async fn create(cluster: &Cluster, view: &DatabaseView) -> anyhow::Result<VictimTable> {
        let (primary, database) = (view.primary()?, &view.row.database);
        let session = cluster.node(&primary.node)?.app().session().await?;
        session.run("DROP TABLE IF EXISTS damaged").await?;
        session.run("CREATE TABLE damaged WITH (autovacuum_enabled = off) AS SELECT repeat(md5(n::text), 6) filler FROM generate_series(1, 2000) n").await?;
        session.run("VACUUM FREEZE damaged").await?;
        let digest = copies::agree(view, DIGEST).await?;
        copies::execute(primary, database, "CHECKPOINT").await?;
        let past = copies::query(primary, database, "SELECT pg_current_wal_flush_lsn()::text").await?;
        copies::agree(
            view,
            &format!("SELECT (NOT pg_is_in_recovery() OR pg_last_wal_replay_lsn() >= '{past}')::text"),
        )
        .await?;
        for secondary in view.secondaries() {
            copies::execute(secondary, database, "CHECKPOINT").await?;
        }
        let file = copies::query(primary, database, "SELECT pg_relation_filepath('damaged')").await?.into();
        Ok(VictimTable { file, digest })
    }

    pub fn damage(&self, replica: &ReplicaRow, damage: FileDamage) -> anyhow::Result<()> {
        let path = replica.data_directory.join(&self.file);
        let before = std::fs::read(&path).with_context(|| path.display().to_string())?;
        let (file, length) = (std::fs::File::options().write(true).open(&path)?, before.len() as u64);
        ensure!(length > 100_000, "{} has only {length} bytes", path.display());
        match damage {
            FileDamage::FlipBit(number) => {
                let at = number.wrapping_mul(0x9E37_79B9) % length;
                file.write_all_at(&[before[at as usize] ^ (1 << (number % 8))], at)?;
            }
            FileDamage::Shorten => file.set_len(length / 2)?,
            FileDamage::Delete => std::fs::remove_file(&path)?,
            FileDamage::Forbid => return Ok(file.set_permissions(Permissions::from_mode(0o000))?),
        }
        ensure!(std::fs::read(&path).ok() != Some(before), "{} has not changed", path.display());
        Ok(())
    }

    /// Waits until the replica is replaced, and checks that all have the whole table.
    pub async fn until_repaired(
        &self,
        cluster: &Cluster,
        replica: &ReplicaRow,
    ) -> anyhow::Result<DatabaseView> {
        let view = wait::until(&format!("{} is replaced", replica.replica), HEAL_LIMIT, async || {
            let view = cluster.admin().await?.database(DEMO_DATABASE).await?;
            let is_done =
                view.is_healthy_with(3) && view.replicas.iter().all(|other| other.replica != replica.replica);
            Ok(if is_done { Ok(view) } else { Err(view) })
        })
        .await?;
        let digest = copies::agree(&view, DIGEST).await?;
        ensure!(digest == self.digest, "the table has {digest}, and had {}", self.digest);
        Ok(view)
    }
}

/// Runs `CHECK DATABASE`, and returns the replicas that it calls damaged.
pub async fn check(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let rows =
        cluster.admin().await?.rows_within(&format!("CHECK DATABASE {DEMO_DATABASE}"), HEAL_LIMIT).await?;
    rows.iter()
        .filter(|row| row.text("result").is_ok_and(|result| result == "damaged"))
        .map(|row| row.text("replica"))
        .collect()
}
