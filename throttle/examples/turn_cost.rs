//! Measures what a statement of a database within its share pays at the gate: the checks of its allowance, and a turn.

use quorate_model::{Objective, Term};
use quorate_throttle::{Allowance, Terms, Workers};
use std::hint::black_box;
use std::time::Instant;

const STATEMENTS: u32 = 10_000_000;

fn main() {
    let allowance = Allowance::new(&Workers::new(|| 0));
    let objective = Objective::default().with(Term::ActiveStatements, 60).with(Term::LogRate, 10 << 20);
    allowance.set(Terms { objective, ..Terms::default() });
    let run = || {
        for now in 0..STATEMENTS {
            black_box((allowance.is_limited(), allowance.mode(), allowance.log.debt(now.into())));
            assert!(black_box(allowance.lane.try_enter()).is_some());
        }
    };
    for threads in [1, 2] {
        let began = Instant::now();
        std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(run))));
        println!(
            "a turn within the share, {threads} thread(s) on one database: {:?}",
            began.elapsed() / STATEMENTS
        );
    }
}
