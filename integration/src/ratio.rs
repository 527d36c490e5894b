//! The ratio of two sides that were measured in turns, with its confidence interval.

use std::fmt;

/// Student's t for a two-sided interval of 95 %, by degrees of freedom. Each row also serves up to the next one.
#[rustfmt::skip]
const T_95: [(usize, f64); 14] = [
    (1, 12.71), (2, 4.30), (3, 3.18), (4, 2.78), (5, 2.57), (6, 2.45), (7, 2.36), (8, 2.31), (9, 2.26), (11, 2.20),
    (14, 2.14), (19, 2.09), (29, 2.05), (59, 2.00),
];

/// A geometric mean of ratios. The noise of a shared machine is proportional, so the statistics are of logarithms.
#[derive(Clone, Copy, Debug)]
pub struct Ratio {
    log: f64,
    /// The variance of `log`, not of one turn.
    variance: f64,
    degrees_of_freedom: usize,
}

impl Ratio {
    /// From each turn's ratio.
    pub fn of_turns(ratios: impl IntoIterator<Item = f64>) -> Ratio {
        let logs = Vec::from_iter(ratios.into_iter().map(f64::ln));
        let turns = logs.len() as f64;
        let log = logs.iter().sum::<f64>() / turns;
        let variance = logs.iter().map(|one| (one - log).powi(2)).sum::<f64>() / (turns - 1.0) / turns;
        Ratio { log, variance, degrees_of_freedom: logs.len().saturating_sub(1) }
    }

    /// The interval covers only the noise of these measurements, and not how much they differ from each other.
    pub fn geometric_mean(all: &[Ratio]) -> Ratio {
        let count = all.len() as f64;
        Ratio {
            log: all.iter().map(|ratio| ratio.log).sum::<f64>() / count,
            variance: all.iter().map(|ratio| ratio.variance).sum::<f64>() / count.powi(2),
            degrees_of_freedom: all.iter().map(|ratio| ratio.degrees_of_freedom).sum(),
        }
    }

    pub fn value(&self) -> f64 {
        self.log.exp()
    }

    /// The bounds of the 95 % interval. `None` for a single turn.
    pub fn interval(&self) -> Option<[f64; 2]> {
        let (_, t) = T_95.iter().rfind(|(degrees, _)| *degrees <= self.degrees_of_freedom)?;
        Some([-t, *t].map(|t| (self.log + t * self.variance.sqrt()).exp()))
    }
}

impl fmt::Display for Ratio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.2}", self.value())?;
        self.interval().map_or(Ok(()), |[low, high]| write!(f, " ({low:.2} to {high:.2})"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn a_ratio_shows_its_interval_if_it_has_one() {
        assert_eq!(Ratio::of_turns([0.9]).to_string(), "0.90");
        assert_eq!(Ratio::of_turns([0.9, 1.0, 1.1]).to_string(), "1.00 (0.78 to 1.28)");
    }

    #[test]
    fn nineteen_of_twenty_intervals_hold_the_true_ratio() {
        let mut random = rand::rngs::StdRng::seed_from_u64(1);
        let mut measure = |truth: f64| {
            let mut noise = || (0..12).map(|_| random.random_range(-0.03..0.03)).sum::<f64>().exp();
            Ratio::of_turns([(); 5].map(|()| truth * noise()))
        };
        for truths in [&[0.8][..], &[0.4, 0.8, 1.6]] {
            let holding = (0..2_000).filter(|_| {
                let all = Vec::from_iter(truths.iter().map(|truth| measure(*truth)));
                Ratio::geometric_mean(&all).interval().is_some_and(|[low, high]| (low..high).contains(&0.8))
            });
            let holding = holding.count();
            assert!((1_860..1_940).contains(&holding), "{holding} of 2,000, for {truths:?}");
        }
    }
}
