//! Measures memory, file descriptors and disk space after each round, and decides whether they level off.

use crate::disks;
use crate::operator::ClusterPair;
use crate::regions::RegionSide;
use anyhow::{Context, ensure};
use std::fmt;

/// Each measure's unit, and by how many percent it may be higher in the last third of the run than in the middle third.
const MEASURES: [(&str, f64); 3] = [("MB of memory", 15.0), ("descriptors", 10.0), ("MB on disk", 5.0)];

/// What the first node's daemon uses, and the space used on all nodes' disks, in the order of [`MEASURES`].
#[derive(Clone, Copy, Debug)]
pub struct RegionFootprint([u64; 3]);

impl RegionFootprint {
    pub fn measure(pair: &ClusterPair, side: RegionSide) -> anyhow::Result<RegionFootprint> {
        let pid = pair.first_node(side).pid;
        let memory_kib = anonymous_memory_kib(pid).context("the first node's daemon")?;
        let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd"))?.count() as u64;
        let nodes = pair.regions.cluster(side).nodes().iter();
        let disk_bytes = nodes.map(|node| disks::used(&node.data_dir)).sum::<anyhow::Result<u64>>()?;
        Ok(RegionFootprint([memory_kib >> 10, descriptors, disk_bytes >> 20]))
    }
}

fn anonymous_memory_kib(pid: u32) -> anyhow::Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).context("it has ended")?;
    Ok(line.trim_end_matches("kB").trim().parse()?)
}

impl fmt::Display for RegionFootprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = self.0.iter().zip(MEASURES).map(|(amount, (unit, _))| format!("{amount} {unit}"));
        write!(f, "{}", Vec::from_iter(parts).join(", "))
    }
}

/// Compares the means of the last two thirds of the samples. In the first third, caches and bounded logs fill.
pub fn require_level(samples: &[RegionFootprint]) -> anyhow::Result<()> {
    let third = samples.len() / 3;
    ensure!(third > 0, "too few rounds to compare");
    let (middle, last) = samples[samples.len() - 2 * third..].split_at(third);
    for (index, (unit, percent)) in MEASURES.iter().enumerate() {
        let mean = |part: &[RegionFootprint]| {
            part.iter().map(|sample| sample.0[index] as f64).sum::<f64>() / third as f64
        };
        let [before, after] = [middle, last].map(mean);
        ensure!(after <= before * (1.0 + percent / 100.0), "{before:.0} {unit} have become {after:.0}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_must_end_with_the_first_third() {
        let with_descriptors = |counts: &[u64]| {
            require_level(&Vec::from_iter(counts.iter().map(|count| RegionFootprint([60, *count, 900]))))
        };
        with_descriptors(&[100, 200, 300, 280, 310, 290]).unwrap();
        let leak = with_descriptors(&[200, 215, 231, 245, 261, 275]).unwrap_err();
        assert_eq!(leak.to_string(), "238 descriptors have become 268");
        assert!(with_descriptors(&[300; 2]).is_err());
    }
}
