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
    /// Whether the table's next step must wait until the cluster has a majority again.
    pub awaits_majority: bool,
}

impl Problem {
    pub fn new(subject: ProblemSubject, kind: ProblemKind) -> Problem {
        Problem { subject, state: kind.spec().state, kind, awaits_majority: false }
    }

    /// The audit trail's error arrives as text. Error 24 is EMFILE, which concerns the whole daemon.
    pub(crate) fn of_audit(node: String, error: String) -> Problem {
        let kind = if error.contains("(os error 24)") {
            ProblemKind::DescriptorsExhausted
        } else {
            ProblemKind::AuditFailing { error }
        };
        Problem::new(ProblemSubject::Node(node), kind)
    }

    /// A daemon without descriptors looks to the others as if its network were faulty.
    pub(crate) fn is_symptom_of(&self, causes: &[Problem]) -> bool {
        matches!(self.kind, ProblemKind::NodeLinkFaulty { .. })
            && causes
                .iter()
                .any(|cause| cause.subject == self.subject && cause.kind == ProblemKind::DescriptorsExhausted)
    }

    /// Withholds advice that a cluster without a majority would refuse. A machine can still be repaired.
    pub(crate) fn note_missing_majority(&mut self) {
        let is_of_membership = matches!(
            self.kind,
            ProblemKind::NodeDown { .. }
                | ProblemKind::NodeShutOut
                | ProblemKind::NodeLeaving { .. }
                | ProblemKind::NodeDraining { .. }
                | ProblemKind::NodeDrained { .. }
        );
        let is_of_machines = matches!(self.subject, ProblemSubject::Cluster(_) | ProblemSubject::Node(_));
        self.awaits_majority = is_of_membership || !is_of_machines;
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
        if self.awaits_majority {
            return "Restore the cluster's majority first.".to_owned();
        }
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
    fn a_removal_is_advised_only_with_a_majority() {
        let kind = ProblemKind::NodeDown { time: "9 s".to_owned() };
        let mut problem = Problem::new(ProblemSubject::Node("n2".to_owned()), kind);
        assert!(problem.next_step().contains("quorate remove n2"));
        problem.note_missing_majority();
        assert_eq!(problem.next_step(), "Restore the cluster's majority first.");
    }

    #[test]
    fn advice_quotes_a_tenants_name() {
        let subject = ProblemSubject::Database { server: "acme".to_owned(), database: "My; shop".to_owned() };
        let problem = Problem::new(subject, ProblemKind::BaseBackupFailed { error: "at noon".to_owned() });
        assert_eq!(problem.code(), "base_backup_failed");
        assert_eq!(problem.message(), "The last base backup failed at noon.");
        assert_eq!(problem.next_step(), "Remove the cause, and run BACKUP DATABASE acme.\"My; shop\".");
    }

    #[test]
    fn exhausted_descriptors_explain_only_their_own_nodes_links() {
        let kind = ProblemKind::NodeLinkFaulty { symptom: String::new(), suspects: "cable" };
        let link = Problem::new(ProblemSubject::Node("n3".to_owned()), kind);
        let explains = |node: &str, error: &str| {
            link.is_symptom_of(&[Problem::of_audit(node.to_owned(), error.to_owned())])
        };
        assert!(explains("n3", "Too many open files (os error 24)"));
        assert!(!explains("n2", "Too many open files (os error 24)"));
        assert!(!explains("n3", "Input/output error (os error 5)"));
    }
}
