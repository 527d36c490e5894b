//! Generates a program from a seed: the clients' requests, their order, and the faults.

use super::migrations::Migrations;
use super::program::{
    FaultMoment, ProgramFault, ProgramMessage, ProgramMode, ProgramStep, Segment, SessionProgram,
};
use super::requests::{self, ClientModel, GeneratedRequest, RequestMaker};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// Faults take seconds, so programs with them are shorter.
const STEPS: [(ProgramMode, usize); 2] = [(ProgramMode::Session, 60), (ProgramMode::Transaction, 120)];
/// Probability that the same client takes the next step.
const STAYS: f64 = 0.3;
/// Probability of a transaction control statement within a block.
const ENDS: f64 = 0.2;
const PAUSES: f64 = 0.1;
/// The share of programs with migrations. They have a third more steps, which use the migrated table.
const MIGRATION_SHARE: f64 = 0.5;
/// The share of a reader's requests that read what the others have committed.
const FRESH_READS: f64 = 0.3;

/// Request generators and their weights.
const REQUESTS: [(u32, RequestMaker); 12] = [
    (14, requests::setting),
    (20, requests::bound),
    (5, requests::pipeline),
    (3, requests::deallocate),
    (3, requests::execute_bound),
    (7, requests::write),
    (9, requests::hidden),
    (10, requests::sequence),
    (3, requests::copy),
    (2, requests::notify),
    (2, requests::alike),
    (1, requests::refused),
];
const PROBES: u32 = 25;
/// Requests that may pin a backend.
const HOLDING: [(u32, RequestMaker); 3] =
    [(5, requests::listen), (8, requests::prepare), (12, requests::hold)];
const BLOCK: u32 = 8;

struct Generator {
    random: StdRng,
    clients: Vec<ClientModel>,
    /// How many clients may pin a backend; one backend remains for the others.
    holders: usize,
    /// The generators of this program and their weights.
    makers: Vec<(u32, RequestMaker)>,
}

/// The share of transaction-mode programs with faults, which double a program's run time.
const FAULT_SHARE: f64 = 0.2;

/// In every third program, every second client has a reading session.
pub fn program(seed: u64, mode: ProgramMode) -> SessionProgram {
    let mut random = StdRng::seed_from_u64(seed ^ (mode as u64) << 63);
    let clients = random.random_range(3..=6);
    // With two backends only one client may pin one, or the others would starve.
    let tight = mode == ProgramMode::Transaction && random.random_bool(0.6);
    let pool_size = if tight { 2 } else { clients + 1 };
    let statements = requests::statements(&mut random);
    let hand = ClientModel {
        tight,
        shares: mode == ProgramMode::Transaction,
        statements,
        asks_last: !tight,
        ..ClientModel::default()
    };
    let readers = Vec::from_iter((1..clients).step_by(2).filter(|_| seed % 3 == 2));
    let model = |client| ClientModel { client, is_reading: readers.contains(&client), ..hand.clone() };
    let mut hands: Vec<_> = (0..clients).map(model).collect();
    // The only client that may pin a backend.
    if tight && random.random_bool(0.5) {
        (hands[0].asks_last, hands[0].pinned) = (true, true);
    }
    // Each program uses about half of the generators, so that frequent requests do not always mask rare ones.
    let mut all: Vec<(u32, RequestMaker)> = REQUESTS.to_vec();
    if !tight {
        all.extend(HOLDING);
    }
    all.retain(|_| random.random_bool(0.5));
    all.push((PROBES, requests::probe));
    let mut author = Generator { random, clients: hands, holders: pool_size - 1, makers: all };
    let length = STEPS.iter().find(|(of, _)| *of == mode).map_or(0, |(_, steps)| *steps);
    let mut migrations =
        author.random.random_bool(MIGRATION_SHARE).then(|| Migrations::new(&mut author.random));
    let length = if migrations.is_some() { length * 4 / 3 } else { length };
    let mut steps = Vec::new();
    let mut client = 0;
    for mark in 0..length {
        if !author.random.random_bool(STAYS) {
            client = author.random.random_range(0..clients);
        }
        let GeneratedRequest { segments, refusable } = match &mut migrations {
            Some(migrations) if author.random.random_ratio(1, 4) => {
                migrations.request(&mut author.random, &mut author.clients, client, mark)
            }
            _ => author.request(client, mark),
        };
        let pause = author.random.random_bool(PAUSES);
        steps.push(ProgramStep { client, mark, segments, fault: None, pause, refusable });
    }
    if mode == ProgramMode::Session || author.random.random_bool(FAULT_SHARE) {
        author.add_faults(&mut steps);
    }
    SessionProgram { seed, mode, clients, readers, pool_size, steps }
}

impl Generator {
    fn request(&mut self, client: usize, mark: usize) -> GeneratedRequest {
        loop {
            let before = self.clients[client].clone();
            let request = self.any_request(client, mark);
            if self.clients[client].stays_comparable_after(&request) {
                return request;
            }
            self.clients[client] = before;
        }
    }

    fn any_request(&mut self, client: usize, mark: usize) -> GeneratedRequest {
        let hand = &mut self.clients[client];
        let is_first = !std::mem::replace(&mut hand.has_begun, true);
        if hand.is_reading && (is_first || self.random.random_bool(FRESH_READS)) {
            return requests::fresh_read(&mut self.random);
        }
        // A failed block returns only errors, so blocks should end soon.
        if self.clients[client].block && self.random.random_bool(ENDS) {
            return self.block(client, mark);
        }
        let total = self.makers.iter().map(|(share, _)| share).sum::<u32>() + BLOCK;
        let mut left = self.random.random_range(0..total);
        for (share, maker) in &self.makers {
            if left < *share {
                return maker(&mut self.random, &mut self.clients[client], mark);
            }
            left -= share;
        }
        self.block(client, mark)
    }

    /// Opens, continues or ends a transaction.
    fn block(&mut self, client: usize, mark: usize) -> GeneratedRequest {
        let holding = self.clients.iter().filter(|hand| hand.block || hand.pinned).count();
        let hand = &mut self.clients[client];
        let whole = format!("BEGIN; INSERT INTO entry VALUES ({mark}, 'in one text'); COMMIT; SELECT 1");
        let texts: &[&str] = match hand.block {
            true => &[
                "COMMIT",
                "COMMIT",
                "ROLLBACK",
                "SAVEPOINT a",
                "ROLLBACK TO a",
                "SELECT 1/0",
                "COMMIT AND CHAIN",
            ],
            false if hand.pinned || holding < self.holders => {
                &["BEGIN", "START TRANSACTION", "BEGIN ISOLATION LEVEL REPEATABLE READ"]
            }
            false => &[&whole],
        };
        let text = texts[self.random.random_range(0..texts.len())];
        match text {
            "COMMIT" | "ROLLBACK" => (hand.block, hand.blocks_migrations) = (false, false),
            text if text == whole => {}
            _ => hand.block = true,
        }
        Segment::query(text).into()
    }

    /// Adds two faults, each before or during a step.
    fn add_faults(&mut self, steps: &mut [ProgramStep]) {
        for part in 0..2 {
            let half = steps.len() / 2;
            let at = part * half + self.random.random_range(half / 3..half);
            // A fault may replace its step's request, so skip steps that end a transaction.
            let at = (at..steps.len()).find(|at| !ends_block(&steps[*at])).unwrap_or(at);
            let fault =
                if self.random.random_bool(0.5) { ProgramFault::Switchover } else { ProgramFault::Kill };
            let when = if self.random.random_bool(0.5) { FaultMoment::Before } else { FaultMoment::Within };
            let step = &mut steps[at];
            if when == FaultMoment::Within {
                let phrase = requests::slow(&mut self.random, &mut self.clients[step.client], step.mark);
                (step.segments, step.refusable) = (phrase.segments, phrase.refusable);
            }
            step.fault = Some((fault, when));
        }
    }
}

fn ends_block(step: &ProgramStep) -> bool {
    let mut asks = step.segments.iter().flat_map(|segment| &segment.messages);
    asks.any(|ask| matches!(ask, ProgramMessage::Query(text) if text == "COMMIT" || text == "ROLLBACK"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_gives_the_same_program_again() {
        for mode in [ProgramMode::Session, ProgramMode::Transaction] {
            assert_eq!(program(7, mode), program(7, mode));
            assert_ne!(program(7, mode).steps, program(8, mode).steps);
        }
    }

    #[test]
    fn programs_cover_all_requests_and_faults() {
        let programs: Vec<SessionProgram> = (0..200)
            .flat_map(|seed| [ProgramMode::Session, ProgramMode::Transaction].map(|mode| program(seed, mode)))
            .collect();
        let steps = || programs.iter().flat_map(|program| &program.steps);
        let told: String = steps().map(|step| format!("{step}\n")).collect();
        for text in ["PREPARE pay", "LISTEN", "COPY", "lastval", "WITH HOLD", "SET ROLE", "Close", "BEGIN"] {
            assert!(told.contains(text), "{text}");
        }
        assert!(["SET search_path", "CREATE TEMP", "Parse \"day\""].iter().all(|text| told.contains(text)));
        assert!(["double precision", "ADD COLUMN", "in binary"].iter().all(|text| told.contains(text)));
        for fault in [ProgramFault::Switchover, ProgramFault::Kill] {
            for when in [FaultMoment::Before, FaultMoment::Within] {
                assert!(steps().any(|step| step.fault == Some((fault, when))), "{fault:?} {when:?}");
            }
        }
        assert!(steps().any(|step| step.segments.len() > 1));
        assert!(told.contains(requests::IN_RECOVERY));
        let ends = |segment: &Segment| {
            matches!(segment.messages.last(), Some(ProgramMessage::Query(_) | ProgramMessage::Sync))
        };
        assert!(steps().flat_map(|step| &step.segments).all(ends));
    }

    /// Otherwise a client would wait for a backend forever.
    #[test]
    fn one_backend_always_stays_free() {
        for seed in 0..200 {
            let program = program(seed, ProgramMode::Transaction);
            let mut open = vec![false; program.clients];
            for step in &program.steps {
                for ask in step.segments.iter().flat_map(|segment| &segment.messages) {
                    let ProgramMessage::Query(text) = ask else { continue };
                    match text.as_str() {
                        "COMMIT" | "ROLLBACK" => open[step.client] = false,
                        text if text.starts_with("BEGIN;") => {}
                        text if text.starts_with("BEGIN") || text.starts_with("START") => {
                            open[step.client] = true
                        }
                        _ => {}
                    }
                }
                assert!(open.iter().filter(|open| **open).count() < program.pool_size, "{program}");
            }
        }
    }
}
