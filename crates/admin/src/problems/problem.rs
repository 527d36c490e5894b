//! A problem: its kind, and what it is about.

use super::spec::{ProblemSeverity, fill};
use super::table::ProblemKind;
use crate::language::quote;
use quorate_model::{Database, PartitionMap, SqlError};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProblemSubject {
    Cluster(String),
    Node(String),
    Database {
        server: String,
        database: String,
    },
    /// The copies of a server, or of one of its databases, in the following region.
    Geo {
        server: String,
        database: Option<String>,
    },
    /// A job, by the id that `SHOW OPERATIONS` shows.
    Operation(String),
}

impl ProblemSubject {
    pub fn database(map: &PartitionMap, database: &Database) -> ProblemSubject {
        let server = map.servers.get(&database.server).map(|server| server.name.clone());
        ProblemSubject::Database { server: server.unwrap_or_default(), database: database.name.clone() }
    }

    /// The column `subject` of `SHOW STATUS`.
    pub fn kind(&self) -> &'static str {
        match self {
            ProblemSubject::Cluster(_) => "cluster",
            ProblemSubject::Node(_) => "node",
            ProblemSubject::Database { .. } => "database",
            ProblemSubject::Geo { .. } => "geo",
            ProblemSubject::Operation(_) => "operation",
        }
    }

    pub fn name(&self) -> String {
        self.name_parts().join(".")
    }

    fn quoted_name(&self) -> String {
        Vec::from_iter(self.name_parts().into_iter().map(statement_name)).join(".")
    }

    fn name_parts(&self) -> Vec<&str> {
        match self {
            ProblemSubject::Cluster(name)
            | ProblemSubject::Node(name)
            | ProblemSubject::Operation(name)
            | ProblemSubject::Geo { server: name, database: None } => vec![name],
            ProblemSubject::Database { server, database }
            | ProblemSubject::Geo { server, database: Some(database) } => vec![server, database],
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub subject: ProblemSubject,
    pub kind: ProblemKind,
    /// The subject's state in a word or two. It is the table's, unless the survey knows better, as of a sleeping database.
    pub state: &'static str,
}

impl Problem {
    pub fn new(subject: ProblemSubject, kind: ProblemKind) -> Problem {
        Problem { subject, state: kind.spec().state, kind }
    }

    pub fn code(&self) -> &'static str {
        self.kind.spec().code
    }

    pub fn severity(&self) -> ProblemSeverity {
        self.kind.spec().severity
    }

    /// What is wrong, in whole sentences.
    pub fn message(&self) -> String {
        self.fill(self.kind.spec().message)
    }

    /// What to do, in whole sentences.
    pub fn next_step(&self) -> String {
        self.fill(self.kind.spec().next_step)
    }

    /// The problem as a notice beside a statement's result.
    pub fn notice(&self) -> SqlError {
        SqlError::notice(self.message()).hint(self.next_step())
    }

    fn fill(&self, template: &str) -> String {
        let mut values = self.kind.values();
        values.push(("name", self.subject.name()));
        values.push(("target", self.subject.quoted_name()));
        fill(template, &values)
    }
}

/// A name as an advised statement has it: in quotes only if it needs them.
pub(crate) fn statement_name(name: &str) -> String {
    let is_plain = name.starts_with(|c: char| c.is_ascii_lowercase())
        && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
    if is_plain { name.to_owned() } else { quote::name(name) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_quotes_a_tenants_name() {
        let subject = ProblemSubject::Database { server: "acme".to_owned(), database: "My; shop".to_owned() };
        let problem = Problem::new(subject, ProblemKind::BaseBackupFailed { error: "at noon".to_owned() });
        assert_eq!(problem.code(), "base_backup_failed");
        assert_eq!(problem.message(), "The last base backup failed at noon.");
        assert_eq!(problem.next_step(), "Remove the cause, and run BACKUP DATABASE acme.\"My; shop\".");
    }
}
