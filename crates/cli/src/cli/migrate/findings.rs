//! What an import tells before it begins.

use crate::cli::output::{OutputArgs, OutputTable, print, printable};

/// Of a list within one finding, people see so many.
const NAMES_SHOWN: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FindingKind {
    /// Nothing is imported while one is left.
    Obstacle,
    /// The target will lack it.
    Dropped,
    Note,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FindingSubject {
    Source,
    /// The target's server.
    Server(String),
    AllDatabases,
    Database(String),
    Role(String),
}

impl std::fmt::Display for FindingSubject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            FindingSubject::Source => f.write_str("source"),
            FindingSubject::Server(name) => write!(f, "server {name}"),
            FindingSubject::AllDatabases => f.write_str("all databases"),
            FindingSubject::Database(name) => write!(f, "database {name}"),
            FindingSubject::Role(name) => write!(f, "role {name}"),
        }
    }
}

#[derive(Debug)]
pub struct ImportFinding {
    pub kind: FindingKind,
    pub subject: FindingSubject,
    pub text: String,
    pub remedy: String,
}

#[derive(Debug, Default)]
pub struct ImportFindings(pub Vec<ImportFinding>);

/// `a, b and 3 more`
pub fn some_of(names: &[String]) -> String {
    let shown = names[..names.len().min(NAMES_SHOWN)].join(", ");
    if names.len() > NAMES_SHOWN { format!("{shown} and {} more", names.len() - NAMES_SHOWN) } else { shown }
}

impl FindingKind {
    fn word(self) -> &'static str {
        match self {
            FindingKind::Obstacle => "obstacle",
            FindingKind::Dropped => "dropped",
            FindingKind::Note => "note",
        }
    }
}

impl ImportFindings {
    pub fn add(
        &mut self,
        kind: FindingKind,
        subject: &FindingSubject,
        text: impl Into<String>,
        remedy: impl Into<String>,
    ) {
        self.0.push(ImportFinding {
            kind,
            subject: subject.clone(),
            text: text.into(),
            remedy: remedy.into(),
        });
    }

    /// Prints them, and fails if there is an obstacle.
    pub fn report(&self, output: &OutputArgs) -> anyhow::Result<()> {
        match output.is_for_people() {
            true if self.0.is_empty() => {}
            true => print(&self.text())?,
            false => output.table(&self.table())?,
        }
        let failure = match self.obstacles() {
            0 => return Ok(()),
            1 => "there is an obstacle, and nothing was changed".to_owned(),
            count => format!("there are {count} obstacles, and nothing was changed"),
        };
        Err(crate::failure::hinted(failure, "follow each remedy, and repeat the command"))
    }

    pub fn obstacles(&self) -> usize {
        self.0.iter().filter(|finding| finding.kind == FindingKind::Obstacle).count()
    }

    pub fn table(&self) -> OutputTable {
        let row = |one: &ImportFinding| {
            [one.kind.word(), &one.subject.to_string(), &one.text, &one.remedy].map(Into::into).into()
        };
        let columns = ["kind", "subject", "finding", "remedy"].map(str::to_owned).into();
        OutputTable { columns, rows: self.0.iter().map(row).collect() }
    }

    /// A remedy stands once, below the findings that share it. The obstacles come last, where they are seen.
    pub fn text(&self) -> String {
        let mut sorted = Vec::from_iter(&self.0);
        sorted.sort_by_key(|one| (std::cmp::Reverse(one.kind), &one.remedy));
        let mut lines = Vec::new();
        for alike in sorted.chunk_by(|a, b| (a.kind, &a.remedy) == (b.kind, &b.remedy)) {
            lines.extend(
                alike.iter().map(|one| format!("{}: {}: {}", one.kind.word(), one.subject, one.text)),
            );
            lines.extend((!alike[0].remedy.is_empty()).then(|| format!("  remedy: {}", alike[0].remedy)));
        }
        Vec::from_iter(lines.iter().map(|line| printable(line))).join("\n")
    }
}
