//! Runs a model to completion or to a limit.

use stateright::{Checker, Expectation, HasDiscoveries, Model};
use std::fmt::Debug;
use std::hash::Hash;
use std::time::{Duration, Instant};

#[derive(Clone, Copy, Debug)]
pub struct SearchLimits {
    pub threads: usize,
    pub end: SearchEnd,
}

/// Where a search gives up, and ends incomplete.
#[derive(Clone, Copy, Debug)]
pub enum SearchEnd {
    /// Visited states, including repeats. The verdict does not depend on how busy the machine is.
    States(usize),
    Time(Duration),
}

/// A violated property and the shortest path found to it. A goal that was not reached has no path.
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

/// Searches breadth first until a property is violated, no state is left, or the limit is reached.
/// A `sometimes` property is a goal: it is violated if the whole search finds no such state.
pub fn run<M>(model: M, limits: SearchLimits) -> SearchResult
where
    M: Model + Send + Sync + 'static,
    M::State: Debug + Hash + Send + Sync + Clone + PartialEq,
    M::Action: Debug + Clone + PartialEq + Send + Sync,
{
    let began = Instant::now();
    let mut goals = model.properties();
    goals.retain(|property| matches!(property.expectation, Expectation::Sometimes));
    let builder = model.checker().threads(limits.threads).finish_when(HasDiscoveries::AnyFailures);
    let builder = match limits.end {
        SearchEnd::States(states) => builder.target_state_count(states),
        SearchEnd::Time(time) => builder.timeout(time),
    };
    let checker = builder.spawn_bfs().join();
    let seconds = began.elapsed();
    let within_limit = match limits.end {
        SearchEnd::States(states) => checker.state_count() < states,
        SearchEnd::Time(time) => seconds < time,
    };
    let mut discoveries = checker.discoveries();
    let mut missed = None;
    for goal in goals {
        if discoveries.remove(goal.name).is_none() && within_limit {
            missed = Some(Counterexample { property: goal.name, steps: Vec::new() });
        }
    }
    let violated = discoveries.into_iter().min_by_key(|(property, _)| *property).map(|(property, path)| {
        Counterexample {
            property,
            steps: path.into_actions().iter().map(|action| format!("{action:?}")).collect(),
        }
    });
    let broken = violated.or(missed);
    SearchResult {
        states: checker.state_count(),
        unique: checker.unique_state_count(),
        depth: checker.max_depth(),
        seconds: seconds.as_secs_f64(),
        complete: broken.is_none() && within_limit,
        broken,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use stateright::Property;

    /// Counts up to its number.
    struct Counter(u32);

    impl Model for Counter {
        type State = u32;
        type Action = ();

        fn init_states(&self) -> Vec<u32> {
            vec![0]
        }

        fn actions(&self, _: &u32, actions: &mut Vec<()>) {
            actions.push(());
        }

        fn next_state(&self, state: &u32, (): ()) -> Option<u32> {
            (*state < self.0).then_some(state + 1)
        }

        fn properties(&self) -> Vec<Property<Self>> {
            vec![
                Property::always("anything", |_, _| true),
                Property::sometimes("ten", |_, count: &u32| *count == 10),
            ]
        }
    }

    #[test]
    fn a_search_fails_if_it_misses_a_goal_and_goes_on_if_it_reaches_one() {
        let limits = SearchLimits { threads: 1, end: SearchEnd::States(20_000) };
        assert_eq!(run(Counter(9), limits).broken.map(|broken| broken.property), Some("ten"));
        let reached = run(Counter(5_000), limits);
        assert!(reached.complete && reached.unique == 5_001, "{reached:?}");
    }

    #[test]
    fn a_search_is_complete_only_if_it_ends_before_its_limit_of_states() {
        for threads in [1, 2] {
            let limits = SearchLimits { threads, end: SearchEnd::States(2_000) };
            assert!(run(Counter(1_900), limits).complete);
            let endless = run(Counter(u32::MAX), limits);
            assert!(!endless.complete && endless.broken.is_none(), "{endless:?}");
        }
    }
}
