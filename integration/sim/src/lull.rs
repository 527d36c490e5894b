//! Stands in for the daemon's preparation of sleep, which needs roles and archives.

use crate::conditions::Conditions;
use quorate_model::GateReport;
use quorate_proxy::Gates;
use quorate_reconfig_agent::agent::{Agent, SleepReadiness};
use std::sync::Arc;
use std::time::Duration;

/// During a lull, each primary offers to sleep whenever no request is in flight.
pub async fn offer_sleep(agent: Agent, gates: Arc<Gates>, conditions: Arc<Conditions>) {
    loop {
        tokio::time::sleep(Duration::from_millis(100)).await;
        for gate in gates.all().into_iter().filter(|_| *conditions.lull.borrow()) {
            if let (GateReport::Open(epoch), Some(uses)) = (gate.report(), gate.uses()) {
                agent.set_sleep_readiness(
                    gate.database(),
                    SleepReadiness::Ready { term: epoch.term(), uses, offer: Default::default() },
                );
            }
        }
    }
}
