//! The terms of an objective.

use super::Unit;
use std::ops::RangeInclusive;

const MB: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Term {
    Cpu,
    CpuMax,
    SessionMemory,
    TempFiles,
    Storage,
    LogRate,
    Sessions,
    ActiveStatements,
    LoginsPerSecond,
    OutputRate,
    TransactionAge,
    TransactionLog,
    TransactionLocks,
}

impl Term {
    pub const ALL: [Term; 13] = [
        Term::Cpu,
        Term::CpuMax,
        Term::SessionMemory,
        Term::TempFiles,
        Term::Storage,
        Term::LogRate,
        Term::Sessions,
        Term::ActiveStatements,
        Term::LoginsPerSecond,
        Term::OutputRate,
        Term::TransactionAge,
        Term::TransactionLog,
        Term::TransactionLocks,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Term::Cpu => "cpu",
            Term::CpuMax => "cpu_max",
            Term::SessionMemory => "session_memory",
            Term::TempFiles => "temp_files",
            Term::Storage => "storage",
            Term::LogRate => "log_rate",
            Term::Sessions => "sessions",
            Term::ActiveStatements => "active_statements",
            Term::LoginsPerSecond => "logins_per_second",
            Term::OutputRate => "output_rate",
            Term::TransactionAge => "transaction_age",
            Term::TransactionLog => "transaction_log",
            Term::TransactionLocks => "transaction_locks",
        }
    }

    pub fn unit(self) -> Unit {
        match self {
            Term::Cpu | Term::CpuMax => Unit::Cores,
            Term::SessionMemory | Term::TempFiles | Term::Storage | Term::TransactionLog => Unit::Bytes,
            Term::LogRate | Term::OutputRate => Unit::BytesPerSecond,
            Term::Sessions | Term::ActiveStatements | Term::LoginsPerSecond | Term::TransactionLocks => {
                Unit::Count
            }
            Term::TransactionAge => Unit::Milliseconds,
        }
    }

    /// The lower ends leave enough for a session to log in and for an empty database to exist.
    pub fn range(self) -> RangeInclusive<u64> {
        match self {
            Term::Cpu => 10..=100_000,
            Term::CpuMax => 100..=1_000_000,
            Term::SessionMemory | Term::Storage => 16 * MB..=1 << 50,
            // PostgreSQL counts temporary files in a signed 32-bit number of kB.
            Term::TempFiles => MB..=(1 << 41) - MB,
            Term::TransactionLog => MB..=1 << 50,
            Term::LogRate | Term::OutputRate => 64 << 10..=1 << 40,
            Term::Sessions | Term::ActiveStatements | Term::LoginsPerSecond => 1..=1_000_000,
            Term::TransactionAge => 1_000..=365 * 86_400_000,
            Term::TransactionLocks => 10..=1_000_000_000,
        }
    }

    /// Reads a value as an operator types it. `None` is `unlimited`.
    pub fn parse(self, text: &str) -> Result<Option<u64>, String> {
        if ["unlimited", "none"].iter().any(|word| text.trim().eq_ignore_ascii_case(word)) {
            return Ok(None);
        }
        let (name, unit, range) = (self.name(), self.unit(), self.range());
        let value = unit.parse(text).ok_or_else(|| format!("\"{text}\" is not a valid value for {name}"))?;
        if !range.contains(&value) {
            let (least, most) = (unit.show(*range.start()), unit.show(*range.end()));
            return Err(format!("{name} must be between {least} and {most}, not {}", unit.show(value)));
        }
        Ok(Some(value))
    }
}
