//! Shares the CPUs among logical servers where there are no cgroups. Pure.
//!
//! Linux weighs each process by its nice value. The more processes a server runs at once, the lower each one's priority,
//! so that all busy servers have about the same total weight.

/// Each step of the nice value divides a process's weight by this (sched(7)).
const STEP: f64 = 1.25;
const LOWEST: i32 = 19;

/// By how much a server's busy backends are made nicer. One that keeps at most half of the CPUs busy is left alone.
pub fn niceness(runnable: usize, millicores: u64) -> i32 {
    let excess = runnable as f64 / (millicores as f64 / 2_000.0).max(1.0);
    (excess.max(1.0).log(STEP).round() as i32).min(LOWEST)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_total_weight_is_the_same_for_any_number_of_processes() {
        for runnable in 1..=70 {
            let total = runnable as f64 / STEP.powi(niceness(runnable, 2_000));
            assert!((0.88..1.13).contains(&total), "{runnable}: {total}");
        }
        assert_eq!([0, 32, 64, 9_000].map(|runnable| niceness(runnable, 64_000)), [0, 0, 3, LOWEST]);
    }
}
