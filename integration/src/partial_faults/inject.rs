//! Injects a partial fault into a machine, verifies that it took effect, and undoes it.

use super::catalogue::PartialFault;
use super::disk::{self, FrozenDisk};
use super::network::{self, BandwidthLimit, FirewallRules};
use super::postgres::{self, UnreadableFiles};
use crate::disks::DiskFiller;
use crate::namespaces::MachineNetwork;
use crate::process::{self, OsProcess};
use crate::slow_flushes::SlowFlushes;
use crate::wait;
use anyhow::Context;
use std::path::PathBuf;
use std::time::Duration;

const EFFECT_LIMIT: Duration = Duration::from_secs(30);
const SLOW_FLUSH: Duration = Duration::from_millis(2200);
const EVERY_PACKET: &str = "";
pub(super) const LARGE: &str = "meta length > 1400";
pub(super) const ONE_IN_FOUR: &str = "numgen random mod 100 < 25";
/// Servers listen below the ports that the kernel gives to outgoing connections.
const TO_SERVER: &str = "tcp dport < 32768";

/// The machine that a fault strikes.
pub struct FaultSite<'a> {
    pub victim: MachineNetwork,
    /// The first is the other end of a cut pair.
    pub peers: Vec<MachineNetwork>,
    /// Where the victim's loop device is mounted.
    pub disk: Option<PathBuf>,
    pub flushes: Option<&'a SlowFlushes>,
}

pub struct ActivePartialFault<'a>(Effect<'a>);

pub(super) enum Effect<'a> {
    Filter(FirewallRules),
    Bandwidth(BandwidthLimit),
    Frozen(FrozenDisk),
    Full(DiskFiller),
    /// The number is the former count of slow flushes.
    Flushes(&'a SlowFlushes, u64),
    Stopped(Vec<OsProcess>),
    Unreadable(UnreadableFiles),
    Irreversible(usize, &'static str),
}

impl<'a> Effect<'a> {
    pub(super) fn stop(processes: Vec<OsProcess>) -> anyhow::Result<Effect<'a>> {
        process::stop(&processes).map(|()| Effect::Stopped(processes))
    }
}

impl<'a> ActivePartialFault<'a> {
    /// Returns once the fault has had an effect.
    pub async fn begin(fault: PartialFault, site: &FaultSite<'a>) -> anyhow::Result<ActivePartialFault<'a>> {
        ActivePartialFault::await_effect(inject(fault, site).await?).await
    }

    pub(super) async fn await_effect(effect: Effect<'a>) -> anyhow::Result<ActivePartialFault<'a>> {
        let injected = ActivePartialFault(effect);
        wait::until("an effect of the fault", EFFECT_LIMIT, async || {
            let (count, unit) = injected.evidence()?;
            Ok(if count > 0 { Ok(()) } else { Err(format!("no {unit}")) })
        })
        .await?;
        Ok(injected)
    }

    fn evidence(&self) -> anyhow::Result<(u64, &'static str)> {
        Ok(match &self.0 {
            Effect::Filter(filter) => (filter.dropped()?, "packets dropped"),
            Effect::Bandwidth(limit) => (limit.delayed()?, "packets delayed"),
            Effect::Frozen(_) => (1, "disk frozen"),
            Effect::Full(_) => (1, "disk filled"),
            Effect::Flushes(flushes, before) => (flushes.count()? - before, "flushes delayed"),
            Effect::Stopped(processes) => (processes.len() as u64, "processes stopped"),
            Effect::Unreadable(files) => (files.count(), "files made unreadable"),
            Effect::Irreversible(count, unit) => (*count as u64, *unit),
        })
    }

    /// Returns the evidence, as in "12 packets dropped".
    pub fn end(self) -> anyhow::Result<String> {
        let (count, unit) = self.evidence()?;
        match self.0 {
            Effect::Filter(filter) => filter.remove()?,
            Effect::Bandwidth(limit) => limit.remove()?,
            Effect::Frozen(disk) => disk.thaw()?,
            Effect::Full(filler) => drop(filler),
            Effect::Flushes(flushes, _) => flushes.set(Duration::ZERO)?,
            // The daemon may have killed them meanwhile.
            Effect::Stopped(processes) => process::resume(&process::living(&processes))?,
            Effect::Unreadable(files) => files.restore()?,
            Effect::Irreversible(..) => {}
        }
        Ok(format!("{count} {unit}"))
    }
}

async fn inject<'a>(fault: PartialFault, site: &FaultSite<'a>) -> anyhow::Result<Effect<'a>> {
    use PartialFault::*;
    let machine = &site.victim.namespace;
    let peers = if fault == CutPair { &site.peers[..1] } else { &site.peers[..] };
    let filter = |inbound: &[&str], outbound: &[&str]| {
        FirewallRules::add(&site.victim, peers, inbound, outbound).map(Effect::Filter)
    };
    let both_ways = |expression: &str| filter(&[expression], &[expression]);
    let mount_point = site.disk.as_deref().context("the machine has no disk of its own");
    match fault {
        LargePackets => both_ways(LARGE),
        LargePacketsIn => filter(&[LARGE], &[]),
        LargePacketsOut => filter(&[], &[LARGE]),
        JumboFrames => both_ways("meta length > 1500"),
        NoInboundTcp => filter(&[TO_SERVER], &[]),
        NoOutboundTcp => filter(&[], &[TO_SERVER]),
        NoTcp => both_ways("meta l4proto tcp"),
        NoUdp => both_ways("meta l4proto udp"),
        NoPacketsIn => filter(&[EVERY_PACKET], &[]),
        NoPacketsOut => filter(&[], &[EVERY_PACKET]),
        ForgottenConnections => both_ways(&network::open_connections(&site.victim)?),
        CutPair => both_ways(EVERY_PACKET),
        PacketLoss => both_ways(ONE_IN_FOUR),
        FlappingLink => {
            let flaps = network::flaps()?;
            let periods = Vec::from_iter(flaps.iter().map(String::as_str));
            filter(&periods, &periods)
        }
        SlowLink => BandwidthLimit::add(&site.victim, peers).map(Effect::Bandwidth),
        HungDisk => FrozenDisk::freeze(mount_point?).map(Effect::Frozen),
        SlowDisk => {
            let flushes = site.flushes.context("the machine's flushes cannot be delayed")?;
            let before = flushes.count()?;
            flushes.set(SLOW_FLUSH)?;
            Ok(Effect::Flushes(flushes, before))
        }
        FullDisk => {
            let directory = mount_point?;
            disk::ensure_loop_mount(directory)?;
            DiskFiller::fill(directory).map(Effect::Full)
        }
        PostmasterSigterm => Ok(Effect::Irreversible(postgres::shut_down(machine).await?, "shutdowns begun")),
        PostmasterStopped => Effect::stop(postgres::postmasters(machine)?),
        ReplicationStopped => Effect::stop(postgres::titled(machine, &["walsender", "walreceiver"])?),
        UnreadableCatalog => UnreadableFiles::of_catalogs(machine).map(Effect::Unreadable),
        SharedMemoryDeleted => {
            Ok(Effect::Irreversible(postgres::delete_shared_memory(machine)?, "files deleted"))
        }
    }
}
