//! Two paired clusters that both hold `demo.app`, and what the tests do to them.

mod local;
pub mod rounds;

pub use local::{DISTANCE, LocalRegions, with_regions};

use crate::admin::AdminRow;
use crate::{AdminClient, DEMO_DATABASE, Endpoint, wait};
use std::time::{Duration, SystemTime};

/// For seeding, and for all else that ends by itself.
pub const SETTLE_LIMIT: Duration = Duration::from_secs(120);
/// Polling must leave the processors to six nodes.
const REST: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegionSide {
    East,
    West,
}

impl RegionSide {
    pub fn other(self) -> RegionSide {
        [RegionSide::West, RegionSide::East][self as usize]
    }

    pub fn name(self) -> &'static str {
        ["east", "west"][self as usize]
    }
}

/// Processes of this machine, or containers. Each fault verifies that it took effect.
#[expect(async_fn_in_trait, reason = "the callers stay on one thread")]
pub trait RegionPair {
    async fn admin(&self, side: RegionSide) -> anyhow::Result<AdminClient>;
    fn client_ports(&self, side: RegionSide) -> Vec<u16>;
    /// Kills all its nodes.
    async fn lose(&mut self, side: RegionSide) -> anyhow::Result<()>;
    async fn bring_back(&mut self, side: RegionSide) -> anyhow::Result<()>;
    /// Kills a node, and starts it again.
    async fn restart(&mut self, side: RegionSide, node: &str) -> anyhow::Result<()>;
    async fn set_cut(&mut self, is_cut: bool) -> anyhow::Result<()>;

    /// The connection string with all nodes, those of `first` before the others.
    fn app(&self, first: RegionSide) -> Endpoint {
        let ports = [self.client_ports(first), self.client_ports(first.other())].concat();
        Endpoint { others: ports[1..].to_vec(), ..Endpoint::new(ports[0], "demo", "demo", "app") }
    }

    /// Waits until `SHOW GEO` has a row for which `holds`.
    async fn until_geo(
        &self,
        side: RegionSide,
        what: &str,
        holds: impl Fn(&AdminRow) -> bool,
    ) -> anyhow::Result<AdminRow> {
        wait::until(&format!("in {}, {what}", side.name()), SETTLE_LIMIT, async || {
            let rows = self.admin(side).await?.rows("SHOW GEO").await?;
            let found = rows.iter().find(|row| holds(row)).cloned();
            if found.is_none() {
                tokio::time::sleep(REST).await;
            }
            Ok(found.ok_or(rows))
        })
        .await
    }

    /// Waits until the other region has three copies with all that `owner` has committed by now.
    async fn until_copied(&self, owner: RegionSide, database: &str) -> anyhow::Result<()> {
        let now = SystemTime::now();
        for (side, role) in [(owner.other(), "follower"), (owner, "owner")] {
            let wanted = [("database", database), ("role", role), ("state", "streaming"), ("copies", "3")];
            let is_whole =
                |row: &AdminRow| has(row, &wanted) && whole_until(row).is_some_and(|until| until > now);
            self.until_geo(side, &format!("{database} has three current copies"), is_whole).await?;
        }
        Ok(())
    }

    /// Waits until both regions have three healthy copies of `demo.app`.
    async fn settle(&self, owner: RegionSide) -> anyhow::Result<()> {
        wait::until(&format!("{} is healthy", owner.name()), SETTLE_LIMIT, async || {
            let view = self.admin(owner).await?.database(DEMO_DATABASE).await?;
            Ok(if view.is_healthy_with(3) { Ok(()) } else { Err(view) })
        })
        .await?;
        self.until_copied(owner, "app").await
    }
}

pub fn has(row: &AdminRow, values: &[(&str, &str)]) -> bool {
    values.iter().all(|(column, value)| row.text(column).is_ok_and(|found| found == *value))
}

pub fn whole_until(row: &AdminRow) -> Option<SystemTime> {
    humantime::parse_rfc3339(&row.text("whole_until").ok()?).ok()
}
