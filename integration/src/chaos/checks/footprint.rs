//! The memory and the file descriptors of the daemons, measured while no client is connected.
//!
//! What one daemon needs depends on its roles, and those move. All five together always have the same roles, so their sum
//! is compared.

use crate::containers::ComposeCluster;
use crate::containers::engine::docker;
use anyhow::Context;
use futures::future::try_join_all;
use serde::Serialize;
use std::time::Duration;

/// For sessions to close, and for the allocator to return memory.
pub const SETTLING: Duration = Duration::from_secs(3);
/// Connections between nodes are opened on demand, and kept.
const SPARE_DESCRIPTORS: u64 = 40;
/// For each daemon. A new cluster has yet to fill its bounded histories, such as Raft's log, and the allocator keeps
/// pages that are partly used.
const SPARE_MEMORY_KIB: u64 = 20 << 10;

/// Prints `RssAnon` in KiB, the descriptors and the age in seconds of the process `$pid`.
const MEASURE: &str = r#"
    started=$(cut -d ' ' -f 22 /proc/$pid/stat)
    echo $(grep RssAnon /proc/$pid/status | tr -dc 0-9) $(ls /proc/$pid/fd | wc -l) \
        $(($(cut -d . -f 1 /proc/uptime) - started / $(getconf CLK_TCK)))"#;
/// After an upgrade the daemon has a supervisor with the same command line, and fewer threads.
const FIND_DAEMON: &str = r#"
    pid=$(for process in /proc/[0-9]*; do
        grep -qsaz '^node$' $process/cmdline && echo $(cut -d ' ' -f 20 $process/stat) ${process#/proc/}
    done | sort -n | tail -n 1 | cut -d ' ' -f 2)"#;

#[derive(Clone, Debug, Serialize)]
pub struct DaemonFootprint {
    pub node: String,
    /// Anonymous and resident.
    pub memory_kib: u64,
    pub descriptors: u64,
    pub age_s: u64,
}

pub async fn measure(cluster: &ComposeCluster) -> anyhow::Result<Vec<DaemonFootprint>> {
    let script = [FIND_DAEMON, MEASURE].concat();
    try_join_all(cluster.containers().await?.iter().map(async |container| {
        parse(&container.node, &docker(&["exec", &container.id, "sh", "-uc", &script]).await?)
    }))
    .await
}

fn parse(node: &str, printed: &str) -> anyhow::Result<DaemonFootprint> {
    let numbers = Vec::from_iter(printed.split_whitespace().filter_map(|word| word.parse().ok()));
    let [memory_kib, descriptors, age_s] = numbers.try_into().ok().context(format!("{node}: {printed:?}"))?;
    Ok(DaemonFootprint { node: node.to_owned(), memory_kib, descriptors, age_s })
}

/// Memory in KiB, and descriptors.
pub fn sums(daemons: &[DaemonFootprint]) -> [u64; 2] {
    [daemons.iter().map(|one| one.memory_kib).sum(), daemons.iter().map(|one| one.descriptors).sum()]
}

/// The highest [`sums`] that count as unchanged.
pub fn limits(start: &[DaemonFootprint]) -> [u64; 2] {
    let [memory, descriptors] = sums(start);
    [memory + SPARE_MEMORY_KIB * start.len() as u64, descriptors + SPARE_DESCRIPTORS]
}

pub fn leaks(start: &[DaemonFootprint], end: &[DaemonFootprint]) -> Vec<String> {
    let (before, after, limits) = (sums(start), sums(end), limits(start));
    let units = ["KiB of memory", "descriptors"].into_iter().enumerate();
    units
        .filter(|(i, _)| after[*i] > limits[*i])
        .map(|(i, unit)| {
            format!("{} {unit} have become {}, above the limit of {}", before[i], after[i], limits[i])
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    /// A shell is measured before and after these commands.
    fn leaks_of(commands: &str) -> Vec<String> {
        let script = format!("pid=$$; {MEASURE}\n{commands}\n{MEASURE}");
        let printed =
            String::from_utf8(Command::new("bash").args(["-c", &script]).output().unwrap().stdout).unwrap();
        let both = Vec::from_iter(printed.lines().map(|line| parse("n1", line).unwrap()));
        assert!(both.len() == 2 && both[0].age_s < 120, "{both:?}");
        leaks(&both[..1], &both[1..])
    }

    #[test]
    fn small_daemons_may_fill_their_histories() {
        let five = |mib: u64| vec![parse("n1", &format!("{} 70 30", mib << 10)).unwrap(); 5];
        assert_eq!(leaks(&five(13), &five(29)), [""; 0]);
        assert_eq!(leaks(&five(13), &five(34)).len(), 1);
        assert_eq!(leaks(&five(100), &five(121)).len(), 1);
    }

    #[test]
    fn planted_leaks_of_a_real_process_are_caught() {
        assert_eq!(leaks_of("for _ in {1..50}; do exec {file}</dev/null {file}<&-; done"), [""; 0]);
        let files = leaks_of("for _ in {1..50}; do exec {file}</dev/null; done");
        assert!(files.len() == 1 && files[0].contains("descriptors"), "{files:?}");
        let memory = leaks_of("printf -v kept %24000000s ''");
        assert!(memory.len() == 1 && memory[0].contains("memory"), "{memory:?}");
    }
}
