//! What the fuzz targets check. The proxy's unit tests include this module and replay the corpus without libFuzzer.

pub mod framing;
pub mod guard;
pub mod replication;
pub mod sql;
pub mod startup;
pub mod tokens;

/// Takes a target's random choices from the end of its input, so that the start remains the payload.
pub struct Dice<'a>(pub &'a [u8]);

impl Dice<'_> {
    pub fn byte(&mut self) -> u8 {
        let Some((last, rest)) = self.0.split_last() else { return 0 };
        self.0 = rest;
        *last
    }

    /// From 1 to `most`, usually small; `most` once the choices are used up.
    pub fn piece(&mut self, most: usize) -> usize {
        if self.0.is_empty() {
            return most.max(1);
        }
        let byte = usize::from(self.byte());
        // Some of the pieces are as large as what a read brings.
        let wanted = if byte >= 200 { (byte - 199) * 1024 } else { byte % 24 + 1 };
        wanted.clamp(1, most.max(1))
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use std::path::Path;

    const MUTATIONS: usize = 100;

    /// Checks each input of the target's corpus, and seeded mutations of it.
    fn replay(target: &str, check: fn(&[u8])) {
        let seed = std::env::var("QUORATE_SEED").map_or(1, |seed| seed.parse().unwrap());
        let files: Vec<_> = std::fs::read_dir(Path::new("fuzz/corpus").join(target)).unwrap().collect();
        assert!(!files.is_empty());
        for file in files {
            let path = file.unwrap().path();
            let (original, mut random) = (std::fs::read(&path).unwrap(), StdRng::seed_from_u64(seed));
            println!("{}", path.display());
            check(&original);
            for _ in 0..MUTATIONS {
                let mut input = original.clone();
                for _ in 0..random.random_range(1..=4) {
                    let at = random.random_range(0..=input.len());
                    let replaced = at..input.len().min(at + random.random_range(0..=1));
                    input.splice(replaced, [random.random()]);
                }
                check(&input);
            }
        }
    }

    #[test]
    fn the_corpus_of_framing_passes() {
        replay("framing", super::framing::check);
    }

    #[test]
    fn the_corpus_of_guard_passes() {
        replay("guard", super::guard::check);
    }

    #[test]
    fn the_corpus_of_replication_passes() {
        replay("replication", super::replication::check);
    }

    #[test]
    fn the_corpus_of_sql_passes() {
        replay("sql", super::sql::check);
    }

    #[test]
    fn the_corpus_of_startup_passes() {
        replay("startup", super::startup::check);
    }
}
