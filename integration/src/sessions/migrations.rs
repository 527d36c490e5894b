//! Generates changes of the table `measure`, and prepared statements that use it with binary values.
//!
//! A statement that another backend prepares after such a change must keep the types that its client was told.

use super::program::{ProgramMessage, Segment};
use super::requests::{ClientModel, GeneratedRequest};
use rand::RngExt;
use rand::rngs::StdRng;

/// Names and texts. Each has one parameter, which is a `bigint` until the first migration.
const STATEMENTS: [(&str, &str); 4] = [
    ("add", "INSERT INTO measure (amount) VALUES ($1)"),
    ("added", "INSERT INTO measure (amount) VALUES ($1) RETURNING amount::text"),
    ("below", "SELECT max(amount) FROM measure WHERE amount <= $1"),
    ("whole", "SELECT * FROM measure WHERE amount <= $1 ORDER BY amount DESC LIMIT 1"),
];
/// Probability that a request is a migration, if one is possible.
const MIGRATES: f64 = 0.2;

/// The generator's model of the table.
#[derive(Debug)]
pub struct Migrations {
    /// The few statements of this program, so that each is bound before and after a migration.
    statements: Vec<usize>,
    type_changes: usize,
}

impl Migrations {
    pub fn new(random: &mut StdRng) -> Migrations {
        let statements = rand::seq::index::sample(random, STATEMENTS.len(), 2).into_vec();
        Migrations { statements, type_changes: 0 }
    }

    pub fn request(
        &mut self,
        random: &mut StdRng,
        clients: &mut [ClientModel],
        client: usize,
        mark: usize,
    ) -> GeneratedRequest {
        let may_migrate = !clients[client].block
            && !clients[client].is_reading
            && !clients.iter().any(|other| other.blocks_migrations);
        if may_migrate && random.random_bool(MIGRATES) {
            return self.migrate(random, mark).into();
        }
        let client = &mut clients[client];
        client.blocks_migrations = client.block;
        self.execute(random, client, mark).into()
    }

    /// No type comes back, because Quorate may then give 0A000 where PostgreSQL does not (docs/connect.md).
    fn migrate(&mut self, random: &mut StdRng, mark: usize) -> Segment {
        let change = if self.type_changes > 0 && random.random_bool(0.3) {
            format!("ADD COLUMN added_{mark} int")
        } else {
            self.type_changes += 1;
            match self.type_changes {
                1 => "ALTER amount TYPE double precision".to_owned(),
                count => format!("ALTER amount TYPE numeric({})", 20 + count),
            }
        };
        // Shrinking may remove the COMMIT that released a lock.
        Segment::query(format!("SET LOCAL lock_timeout = '10s'; ALTER TABLE measure {change}"))
    }

    fn execute(&self, random: &mut StdRng, client: &mut ClientModel, mark: usize) -> Segment {
        let (name, text) = STATEMENTS[self.statements[random.random_range(0..self.statements.len())]];
        let mut messages = Vec::new();
        // Drivers prepare a statement again after 0A000.
        if client.prepared.insert(name) || random.random_bool(0.1) {
            messages.push(ProgramMessage::Close(name.to_owned()));
            messages.push(ProgramMessage::Parse { name: name.to_owned(), text: text.to_owned() });
        }
        // In a failed block, a backend that lacks the statement cannot describe it (docs/connect.md).
        if (!messages.is_empty() || !client.block) && random.random_bool(0.4) {
            messages.push(ProgramMessage::Describe(name.to_owned()));
        }
        let (values, is_binary) = (vec![(250 + mark).to_string()], random.random_bool(0.8));
        messages.push(ProgramMessage::Bind { name: name.to_owned(), values, is_binary });
        messages.push(ProgramMessage::Execute);
        Segment::batch(messages)
    }
}
