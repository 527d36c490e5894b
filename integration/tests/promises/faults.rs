//! Promise: after any single fault, or a pair that leaves a quorum, no acknowledged commit is lost, no read
//! is stale, and the database heals. This runs each short kind once; `make faults` runs all kinds at random.

use quorate_integration::faults::ClusterFaultKind::{CutPair, KillSecondaryPostmaster, TwoAtOnce};
use quorate_integration::faults::audit::{self, ReplicaAudit};
use quorate_integration::{ClusterOptions, faults, size, with_cluster};

#[test]
fn every_kind_of_fault_heals_and_loses_nothing() {
    let seed = std::env::var("SEED").ok().and_then(|s| s.parse().ok()).unwrap_or_else(size::seed);
    eprintln!("SEED={seed}");
    let options = ClusterOptions { links: true, disks: size::is_full(), ..ClusterOptions::default() };
    with_cluster(options, async |cluster| {
        let mut kinds = faults::possible(cluster);
        kinds.retain(|kind| !kind.is_slow());
        let kinds = size::select(&kinds, &[KillSecondaryPostmaster, CutPair, TwoAtOnce]);
        let report = faults::run(cluster, &faults::each_once(seed, &kinds), None).await?;
        eprintln!("{report}");
        planted_errors_are_caught(&audit::confirmed(cluster).await?);
        Ok(())
    });
}

fn planted_errors_are_caught(real: &ReplicaAudit) {
    let standby = real.after.iter().position(|own| !own.is_primary).unwrap();
    let caught = |what: &str, plant: &dyn Fn(&mut ReplicaAudit)| {
        let mut audit = real.clone();
        plant(&mut audit);
        let error = audit.check().unwrap_err().to_string();
        assert!(error.starts_with(what), "{what}: {error}");
    };
    caught("pid", &|a| a.view.replicas[standby].pid = Some(1));
    caught("role", &|a| a.view.replicas[standby].role = "primary".into());
    caught("position", &|a| a.view.replicas[standby].flush_lsn = "0/1".into());
    caught("position", &|a| a.view.replicas[standby].flush_lsn = "FFFF/0".into());
    caught("streaming", &|a| a.after[standby].streams = false);
    caught("timeline", &|a| a.after[standby].timeline = Some(0));
}
