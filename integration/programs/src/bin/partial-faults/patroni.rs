//! The same faults and clients at the primary's node of Quorate and of Patroni.

use super::{Section, table};
use quorate_integration::namespaces::SwitchedNetwork;
use quorate_integration::partial_faults::{
    ActivePartialFault, ClientOutage, FaultSite, MeteredNode, OutageMeter, PartialFault, TrialTarget,
    WatchTimes,
};
use quorate_integration::patroni::{Patroni, Times};
use quorate_integration::{binaries, document, scratch};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

pub const FAULTS: [PartialFault; 5] = [
    PartialFault::LargePackets,
    PartialFault::NoInboundTcp,
    PartialFault::ForgottenConnections,
    PartialFault::PostmasterSigterm,
    PartialFault::ReplicationStopped,
];
/// Patroni gets this much beyond the limit, since it relies on PostgreSQL's replication timeouts of a minute.
const EXTRA_TIME: Duration = Duration::from_secs(30);

pub(super) fn run(
    faults: &[PartialFault],
    times: WatchTimes,
    jobs: u8,
    logs: &Path,
) -> anyhow::Result<Section> {
    let version = document::output_of(Command::new(binaries::patroni()?.join("patroni")).arg("--version"));
    let logs = logs.join("beside-patroni");
    let mut text = "| Fault at the primary's node | Quorate | Patroni |\n|---|---|---|\n".to_owned();
    let mut failures = 0;
    let results =
        table::run_parallel(faults.iter().copied().collect(), jobs, async |fault: PartialFault| {
            let theirs = trial(fault, WatchTimes { limit: times.limit + EXTRA_TIME, ..times }).await?;
            println!("{}: Patroni {}", fault.name(), table::outage_cell(theirs.as_ref()));
            Ok((table::trial(fault, TrialTarget::Primary, times, &logs).await, theirs))
        })?;
    for (fault, (ours, theirs)) in results {
        failures += usize::from(!table::has_passed(ours.as_ref()) || theirs.is_none());
        let quorate = table::outage_cell(ours.as_ref().map(|result| &result.outage));
        let patroni = table::outage_cell(theirs.as_ref());
        text += &format!("| {} | {quorate} | {patroni} |\n", fault.description());
    }
    println!("{text}");
    let conditions =
        format!("{version}; Quorate's data in {}; trials at once: {jobs}", scratch::for_tests().display());
    Ok(Section { text, conditions, failures })
}

/// An error means that Patroni does not start, so that further trials are useless.
async fn trial(fault: PartialFault, times: WatchTimes) -> anyhow::Result<Option<ClientOutage>> {
    let network = SwitchedNetwork::create(3, fault.mtu())?;
    let cluster = Patroni::start_on(Some(&network), Times::MINIMUM, &[]).await?;
    let outage = measure(&cluster, &network, fault, times).await;
    if let Err(error) = &outage {
        cluster.show_logs();
        eprintln!("Patroni, {}: {error:#}", fault.name());
    }
    Ok(outage.ok())
}

async fn measure(
    cluster: &Patroni,
    network: &SwitchedNetwork,
    fault: PartialFault,
    times: WatchTimes,
) -> anyhow::Result<ClientOutage> {
    let mut entries = Vec::new();
    for (endpoint, health_port) in cluster.members() {
        entries.push(MeteredNode { endpoint, health_port, health_path: "/primary" });
    }
    let meter = OutageMeter::begin(&cluster.app(), &entries).await?;
    let leader = cluster.wait_healthy().await?;
    let mut peers = network.machines.clone();
    let victim = peers.remove(cluster.index(&leader)?);
    let site = FaultSite { victim, peers, disk: None, flushes: None };
    let from = meter.now();
    let injected = ActivePartialFault::begin(fault, &site).await?;
    let outage = meter.watch(from, times).await;
    eprintln!("Patroni, {}: {}; {outage:.1?}", fault.name(), injected.end()?);
    Ok(outage)
}
