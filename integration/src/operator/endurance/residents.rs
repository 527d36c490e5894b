//! The tenants that stay for the whole run. All have backups and copies in west. A few are busy, and the others sleep.

use super::sleepers::{SleeperVisits, SleepingTenant};
use super::status::find_unnoticed_outage;
use crate::cluster::HEAL_LIMIT;
use crate::ledger::LedgerPlan;
use crate::operator::STEP_LIMIT;
use crate::operator::view::RESIDENT_PREFIX;
use crate::regions::RegionSide::{self, East, West};
use crate::regions::{LocalRegions, RegionPair};
use crate::stream::LedgerStream;
use crate::{Endpoint, Ledger, wait};
use anyhow::{Context, bail, ensure};
use std::time::{Duration, Instant};

const TENANTS: usize = 20;
/// One for each busy tenant. The first has the change stream.
const BUSY_SETTINGS: [&str; 3] = ["logical = 'on'", "pool_mode = 'transaction'", "pool_mode = 'session'"];
const SLEEPER_SETTING: &str = "sleep_after = '20 s'";
/// For each, both regions open another database at the end.
const RESTORED_TENANTS: usize = 6;
const PACE: Duration = Duration::from_millis(100);
const PASSWORD: &str = "resident";

pub struct ResidentTenants {
    /// Each busy tenant's endpoints, in the order of the nodes.
    busy: Vec<Vec<Endpoint>>,
    stream: LedgerStream,
    visits: SleeperVisits,
}

/// The name of both a server and its database.
fn name_of(number: usize) -> String {
    format!("{RESIDENT_PREFIX}{number:02}")
}

fn endpoints(regions: &LocalRegions, side: RegionSide, database: &str) -> Vec<Endpoint> {
    regions
        .client_ports(side)
        .into_iter()
        .map(|port| Endpoint::new(port, "admin", PASSWORD, database))
        .collect()
}

async fn create_tenant(regions: &LocalRegions, number: usize) -> anyhow::Result<Vec<Endpoint>> {
    let name = name_of(number);
    let setting = BUSY_SETTINGS.get(number).unwrap_or(&SLEEPER_SETTING);
    let admin = regions.admin(East).await?;
    let create = format!("CREATE SERVER {name} ADMIN admin PASSWORD '{PASSWORD}' DATABASE {name}");
    admin.run_operation(&create, STEP_LIMIT).await?;
    admin.rows(&format!("ALTER DATABASE {name}.{name} SET {setting}")).await?;
    admin.rows_within(&format!("ALTER SERVER {name} SET geo = 'west'"), STEP_LIMIT).await?;
    regions.until_copied(East, &name).await?;
    println!("Created {name} with {setting}.");
    Ok(endpoints(regions, East, &format!("{name}.{name}")))
}

impl ResidentTenants {
    pub async fn create(regions: &LocalRegions) -> anyhow::Result<ResidentTenants> {
        let mut busy = Vec::new();
        let mut sleepers = Vec::new();
        for number in 0..TENANTS {
            let ports = create_tenant(regions, number).await?;
            if number < BUSY_SETTINGS.len() {
                busy.push(ports);
            } else {
                sleepers.push(SleepingTenant::create(ports).await?);
            }
        }
        let mut stream = LedgerStream::create(&busy[0][0], "feed").await?;
        stream.start(&busy[0], "consumer");
        let visits = SleeperVisits::begin(sleepers, regions.cluster(East).nodes()[0].clone());
        Ok(ResidentTenants { busy, stream, visits })
    }

    pub async fn begin_ledgers(&self) -> anyhow::Result<Vec<Ledger>> {
        let plan =
            |ports: &[Endpoint]| LedgerPlan::over(ports, ports.len()).paced(PACE).with_reading_sessions();
        futures::future::try_join_all(self.busy.iter().map(|ports| Ledger::begin(plan(ports)))).await
    }

    /// Ends a round's ledgers, and compares them with the tables, the stream and the answers of the status.
    pub async fn verify(&mut self, ledgers: Vec<Ledger>, answers: &[(Instant, bool)]) -> anyhow::Result<()> {
        for (number, (ledger, ports)) in ledgers.into_iter().zip(&self.busy).enumerate() {
            let name = name_of(number);
            let answers =
                Vec::from_iter(answers.iter().map(|(time, is_healthy)| (ledger.at(*time), *is_healthy)));
            let verdict = ledger.end(&ports[0]).await?;
            verdict.verify().context(name.clone())?;
            if let Some(from) = find_unnoticed_outage(&answers, &verdict.acks) {
                let from = Duration::from_micros(from);
                bail!(
                    "the status says healthy while {name} does not commit, {from:.1?} into the round\n{verdict}"
                );
            }
            println!(
                "  {name}: {} commits, {} reads on secondaries, longest gap {:.1?}",
                verdict.acknowledged,
                verdict.secondaries.as_ref().map_or(0, |secondaries| secondaries.reads),
                verdict.longest_gap().duration()
            );
        }
        let streamed = self.stream.verify(&self.busy[0][0]).await?;
        let healthy = answers.iter().filter(|(_, is_healthy)| *is_healthy).count();
        println!("  {streamed} rows streamed; the status said healthy {healthy} of {} times", answers.len());
        ensure!(healthy > 0, "the status never said healthy, so the round proves nothing of it");
        self.visits.check().await
    }

    /// Visits each sleeper again, and checks the backups and copies of the busy tenants and of some sleepers.
    pub async fn finish(mut self, regions: &LocalRegions) -> anyhow::Result<()> {
        self.stream.stop().await;
        println!("Sleepers woke {} times.", self.visits.end().await?);
        for number in 0..RESTORED_TENANTS {
            let table = if number < self.busy.len() { "ledger" } else { "visits" };
            check_backup_and_copy(regions, &name_of(number), table).await?;
        }
        Ok(())
    }
}

async fn check_backup_and_copy(regions: &LocalRegions, name: &str, table: &str) -> anyhow::Result<()> {
    let rows_in = async |side, database: &str| {
        let port = endpoints(regions, side, &format!("{name}.{database}")).remove(0);
        let query = format!("SELECT * FROM {table} ORDER BY {table}");
        wait::until(database, HEAL_LIMIT, async || Ok(port.session().await?.rows(&query).await)).await
    };
    let expected = rows_in(East, name).await?;
    regions.until_copied(East, name).await?;
    let restore = format!("RESTORE DATABASE {name}.{name} TO {name}.restored");
    let drill = format!("DRILL DATABASE {name}.{name} AS drilled");
    for (side, statement, database) in [(East, restore, "restored"), (West, drill, "drilled")] {
        regions.admin(side).await?.run_operation(&statement, STEP_LIMIT).await?;
        ensure!(rows_in(side, database).await? == expected, "{statement} gives other rows");
    }
    Ok(())
}
