//! Keeps the instances in their CPU groups. The groups are made when the first database here gets an objective.

use super::board::Board;
use super::records::Judged;
use quorate_model::Term;
use quorate_model::promises::Promised;
use quorate_proxy::Gates;
use quorate_throttle::cgroup::{CgroupVersion, CpuGroups, CpuShare, weights};
use std::sync::Arc;
use std::time::Duration;

const PACE: Duration = Duration::from_millis(250);

/// Finds out whether groups can be made, and returns the task that keeps them.
pub fn open(board: &Arc<Board>) -> impl Future<Output = ()> + use<> {
    let opened =
        if board.config.shares { CpuGroups::open() } else { Err("throttle.shares is off".to_owned()) };
    board.set_shares(match &opened {
        Ok(groups) => name(groups),
        Err(why) => {
            tracing::info!("cpu and cpu_max of objectives have no effect on this node: {why}");
            format!("none: {why}")
        }
    });
    let board = Arc::clone(board);
    async move {
        if let Ok(groups) = opened {
            keep(board, groups).await;
        }
    }
}

/// Removes this daemon's groups, once its instances have ended.
pub fn clean_up() {
    drop(CpuGroups::open());
}

fn name(groups: &CpuGroups) -> String {
    if groups.version() == CgroupVersion::V1 { "cgroup v1" } else { "cgroup v2" }.to_owned()
}

async fn keep(board: Arc<Board>, mut groups: CpuGroups) {
    let mut has_begun = false;
    loop {
        tokio::time::sleep(PACE).await;
        has_begun |= board.attention().has_objectives;
        if !has_begun {
            continue;
        }
        let (all, millicores) = (board.judged(), board.millicores);
        let gates = Arc::clone(&board.gates);
        // Moving a process takes the kernel some milliseconds.
        let placing =
            tokio::task::spawn_blocking(move || (place(&mut groups, &gates, &all, millicores), groups));
        let Ok((placed, back)) = placing.await else { return };
        groups = back;
        let now = placed.as_ref().map_or_else(|error| format!("failing: {error}"), |()| name(&groups));
        if now != board.shares() {
            tracing::warn!("processor shares: {now}");
            board.set_shares(now);
        }
    }
}

fn place(groups: &mut CpuGroups, gates: &Gates, all: &[Judged], millicores: u64) -> std::io::Result<()> {
    groups.build(weights::of_daemon(millicores))?;
    groups.retain(|replica| all.iter().any(|judged| judged.tenant.replica == replica));
    let promises: Vec<Option<u64>> =
        all.iter().map(|judged| judged.tenant.objective.get(Term::Cpu)).collect();
    let promised = all.iter().fold(Promised::default(), |sum, Judged { tenant, .. }| {
        sum.plus(&tenant.objective, tenant.is_primary)
    });
    let mut outcome = Ok(());
    for (Judged { tenant, usage, .. }, weight) in
        all.iter().zip(weights::weights(millicores.saturating_sub(promised.millicores), &promises))
    {
        let Some(postmaster) = usage.postmaster else { continue };
        let share = CpuShare { weight, max_millicores: tenant.objective.get(Term::CpuMax) };
        let placed = groups.place(tenant.replica, postmaster, share);
        if let Some(gate) = gates.find(tenant.database) {
            gate.set_cpu_group(groups.sessions_group(tenant.replica));
        }
        outcome =
            outcome.and(placed.and_then(|()| groups.place_sessions(tenant.replica, usage.backends.clone())));
    }
    outcome
}
