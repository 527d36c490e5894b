//! Runs a model to completion or to a time limit.

use stateright::{Checker, HasDiscoveries, Model};
use std::fmt::Debug;
use std::hash::Hash;
use std::time::{Duration, Instant};

#[derive(Clone, Copy, Debug)]
pub struct SearchLimits {
    pub threads: usize,
    /// A run that takes longer ends incomplete.
    pub time: Duration,
}

/// A violated property and the shortest path found to it.
#[derive(Clone, Debug)]
pub struct Counterexample {
    pub property: &'static str,
    pub steps: Vec<String>,
}

impl Counterexample {
    /// The invariant's name, without its description.
    pub fn invariant(&self) -> &'static str {
        self.property.split(':').next().unwrap_or(self.property)
    }
}

#[derive(Clone, Debug)]
pub struct SearchResult {
    /// Visited states, including repeats.
    pub states: usize,
    pub unique: usize,
    pub depth: usize,
    pub seconds: f64,
    /// Whether every state within the bounds was visited. False after a violation.
    pub complete: bool,
    pub broken: Option<Counterexample>,
}

/// Searches breadth first until a property is violated, no state is left, or the time limit passes.
pub fn run<M>(model: M, limits: SearchLimits) -> SearchResult
where
    M: Model + Send + Sync + 'static,
    M::State: Debug + Hash + Send + Sync + Clone + PartialEq,
    M::Action: Debug + Clone + PartialEq + Send + Sync,
{
    let began = Instant::now();
    let checker = model
        .checker()
        .threads(limits.threads)
        .finish_when(HasDiscoveries::AnyFailures)
        .timeout(limits.time)
        .spawn_bfs()
        .join();
    let seconds = began.elapsed();
    let broken =
        checker.discoveries().into_iter().min_by_key(|(property, _)| *property).map(|(property, path)| {
            Counterexample {
                property,
                steps: path.into_actions().iter().map(|action| format!("{action:?}")).collect(),
            }
        });
    SearchResult {
        states: checker.state_count(),
        unique: checker.unique_state_count(),
        depth: checker.max_depth(),
        seconds: seconds.as_secs_f64(),
        complete: broken.is_none() && seconds < limits.time,
        broken,
    }
}
