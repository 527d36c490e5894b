//! The faults that last until they are undone. They are the parts of the compound kinds too.

use super::clocks;
use crate::chaos::plan::{ChaosFault, ChaosKind};
use crate::containers::engine::{self, docker};
use crate::containers::{
    ComposeCluster, ContainerState, HEAL_LIMIT, NetworkCut, NetworkDelay, PacketLoss, PowerCut, WallClock,
};
use crate::partial_faults::ActivePartialFault;
use crate::slow_flushes::SlowFlushes;
use crate::wait;
use anyhow::{Context, bail, ensure};
use futures::future::try_join_all;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

/// How long a paused daemon is given to prove that it is not.
const SILENCE: Duration = Duration::from_millis(250);
/// To beyond `flush_hard_ms`.
const FLUSH_MS: RangeInclusive<u32> = 20..=1000;
/// Added to the round trip. The longest outlast a lease.
const DELAY_MS: RangeInclusive<u32> = 20..=600;
const LOSS_PERCENT: RangeInclusive<u32> = 5..=50;
/// Certificates are valid from a day before they were made.
const CLOCK_STEP_S: RangeInclusive<u32> = 5..=12 * 3600;

pub struct ActiveFault<'a> {
    /// It was in effect from then on, at the latest.
    pub since: Instant,
    pub told: String,
    cluster: &'a ComposeCluster,
    targets: Vec<ContainerState>,
    undo: FaultUndo<'a>,
}

enum FaultUndo<'a> {
    Start,
    Unpause,
    Power(PowerCut),
    Cut(NetworkCut),
    Delay(Box<NetworkDelay>),
    /// With their former count of slow flushes.
    Disks(Vec<&'a SlowFlushes>, u64),
    Clock(&'a WallClock),
    Partial(ActivePartialFault<'a>),
}

impl<'a> ActiveFault<'a> {
    /// Returns once the effect is verified. Only a power cut's losses show later, at its end.
    pub async fn begin(
        cluster: &'a ComposeCluster,
        fault: &ChaosFault,
        victims: &[&str],
    ) -> anyhow::Result<ActiveFault<'a>> {
        use ChaosKind::*;
        let all = cluster.containers().await?;
        let (targets, others): (Vec<_>, Vec<_>) =
            all.iter().cloned().partition(|c| victims.contains(&&*c.node));
        ensure!(targets.len() == victims.len(), "not all of {victims:?} have a container");
        let (target, names) = (targets.first().context("no victim")?, victims.join(" "));
        let cut = async |loss, told| {
            let cut = NetworkCut::make(all.clone(), victims, loss).await?;
            anyhow::Ok((Instant::now(), told, FaultUndo::Cut(cut)))
        };
        let (since, told, undo) = match fault.kind {
            KillPrimary | KillOther | KillAll => {
                engine::kill(&targets).await?;
                (Instant::now(), format!("killed {names}"), FaultUndo::Start)
            }
            PausePrimary | PauseOther => {
                engine::pause(std::slice::from_ref(target)).await?;
                let since = Instant::now();
                ensure!(!cluster.is_live(&target.node, SILENCE).await, "the paused {names} answers");
                (since, format!("paused {names}"), FaultUndo::Unpause)
            }
            PowerPrimary | PowerOther | PowerAll => {
                let cut = PowerCut::make(cluster, &targets, &all).await?;
                (cut.since, format!("cut the power of {names}"), FaultUndo::Power(cut))
            }
            CutPrimary | CutOthers => cut(PacketLoss::TOTAL, format!("cut off {names}")).await?,
            CutInbound => {
                cut(PacketLoss { inbound: 100, outbound: 0 }, format!("cut the way to {names}")).await?
            }
            CutOutbound => {
                cut(PacketLoss { inbound: 0, outbound: 100 }, format!("cut the way from {names}")).await?
            }
            Loss => {
                let percent = fault.within(LOSS_PERCENT);
                let loss = PacketLoss { inbound: percent, outbound: percent };
                cut(loss, format!("lost {percent} % of the packets of {names}")).await?
            }
            Delay => {
                let time = fault.millis_within(DELAY_MS);
                let (delay, trip) = NetworkDelay::make(target, &others, time).await?;
                let told = format!("delayed {names} by {time:?} (round trip {} ms)", trip.as_millis());
                (Instant::now(), told, FaultUndo::Delay(Box::new(delay)))
            }
            SlowDisk => {
                let (rig, time) = (cluster.rig()?, fault.millis_within(FLUSH_MS));
                let disks = victims.iter().map(|node| Ok(&rig.node(node)?.flushes));
                let disks = disks.collect::<anyhow::Result<Vec<_>>>()?;
                let before = slow_flushes(&disks)?;
                disks.iter().try_for_each(|disk| disk.set(time))?;
                wait::until_true("a slow flush", HEAL_LIMIT, || {
                    slow_flushes(&disks).is_ok_and(|now| now > before)
                })
                .await?;
                (
                    Instant::now(),
                    format!("slowed the flushes of {names} by {time:?}"),
                    FaultUndo::Disks(disks, before),
                )
            }
            ClockAhead | ClockBehind => {
                let clock = &cluster.rig()?.node(&target.node)?.clock;
                let seconds =
                    fault.within(CLOCK_STEP_S).cast_signed() * if fault.kind == ClockAhead { 1 } else { -1 };
                clock.set_offset(seconds)?;
                let since = Instant::now();
                clocks::verify(cluster, target, seconds).await?;
                (since, format!("stepped the clock of {names} by {seconds:+} s"), FaultUndo::Clock(clock))
            }
            PartialLink | PartialDisk | PartialPostgres => {
                let partial = fault.partial().context("no partial fault")?;
                let mut peers = others.clone();
                peers.sort_by_key(|peer| fault.order.iter().position(|node| *node == peer.node));
                let site = cluster.fault_site(target, &peers)?;
                let injected =
                    ActivePartialFault::begin(partial, &site).await.with_context(|| partial.name())?;
                (
                    Instant::now(),
                    format!("struck {names} with {}", partial.name()),
                    FaultUndo::Partial(injected),
                )
            }
            other => bail!("{} is not a fault that lasts", other.name()),
        };
        Ok(ActiveFault { since, told, cluster, targets, undo })
    }

    /// Returns what was done.
    pub async fn end(self) -> anyhow::Result<String> {
        let told = format!("{} for {:.1} s", self.told, self.since.elapsed().as_secs_f64());
        match self.undo {
            FaultUndo::Start => {
                try_join_all(self.targets.iter().map(async |target| docker(&["start", &target.id]).await))
                    .await?;
            }
            FaultUndo::Unpause => {
                try_join_all(
                    self.targets.iter().map(|target| self.cluster.expect_status(&target.node, "paused")),
                )
                .await?;
                engine::each("unpause", &self.targets).await?;
            }
            FaultUndo::Power(cut) => cut.restore(self.cluster).await?,
            FaultUndo::Cut(cut) => return Ok(format!("{told}, {} packets dropped", cut.mend().await?)),
            FaultUndo::Delay(delay) => return Ok(format!("{told}, {} packets", delay.end().await?)),
            FaultUndo::Disks(disks, before) => {
                disks.iter().try_for_each(|disk| disk.set(Duration::ZERO))?;
                return Ok(format!("{told}, {} flushes", slow_flushes(&disks)? - before));
            }
            FaultUndo::Clock(clock) => clock.set_offset(0)?,
            FaultUndo::Partial(injected) => return Ok(format!("{told}, {}", injected.end()?)),
        }
        Ok(told)
    }
}

fn slow_flushes(disks: &[&SlowFlushes]) -> anyhow::Result<u64> {
    disks.iter().map(|disk| disk.count()).sum()
}
