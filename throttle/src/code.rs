//! Resources, modes and the number that names both, in the layout of SQL Azure's reason code: the mode in the two
//! lowest bits, and two bits for each of its resources from bit 8 on.

use quorate_model::{Term, Unit};
use serde::{Deserialize, Serialize};

/// What a throttled database may not do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Mode {
    /// Nothing is refused, though statements may wait.
    #[default]
    None = 0,
    NoInsertUpdate = 1,
    NoWrites = 2,
    Nothing = 3,
}

impl Mode {
    pub const ALL: [Mode; 4] = [Mode::None, Mode::NoInsertUpdate, Mode::NoWrites, Mode::Nothing];

    pub fn name(self) -> &'static str {
        match self {
            Mode::None => "none",
            Mode::NoInsertUpdate => "no-insert-update",
            Mode::NoWrites => "no-writes",
            Mode::Nothing => "nothing",
        }
    }
}

/// Which threshold was passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Level {
    Soft = 1,
    Hard = 2,
}

/// The resources of the cycle, then the limits of an objective and of a budget. New variants go last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Resource {
    DataSpace,
    LogSpace,
    LogWriteDelay,
    DataReadDelay,
    Cpu,
    DatabaseSize,
    Workers,
    Memory,
    Sessions,
    Logins,
    LogRate,
    OutputRate,
    TransactionAge,
    TransactionLog,
    TransactionLocks,
    SessionMemory,
    /// Since 0.9, like those below.
    ReplayLag,
    TransactionIds,
    TempFiles,
    BudgetSessions,
    BudgetStorage,
    BudgetLogRate,
    BudgetMemory,
    BudgetTempFiles,
}

impl Resource {
    pub const ALL: [Resource; 24] = [
        Resource::DataSpace,
        Resource::LogSpace,
        Resource::LogWriteDelay,
        Resource::DataReadDelay,
        Resource::Cpu,
        Resource::DatabaseSize,
        Resource::Workers,
        Resource::Memory,
        Resource::Sessions,
        Resource::Logins,
        Resource::LogRate,
        Resource::OutputRate,
        Resource::TransactionAge,
        Resource::TransactionLog,
        Resource::TransactionLocks,
        Resource::SessionMemory,
        Resource::ReplayLag,
        Resource::TransactionIds,
        Resource::TempFiles,
        Resource::BudgetSessions,
        Resource::BudgetStorage,
        Resource::BudgetLogRate,
        Resource::BudgetMemory,
        Resource::BudgetTempFiles,
    ];

    /// The term of a server's budget that caps it.
    pub fn budget(self) -> Option<Term> {
        Some(match self {
            Resource::BudgetSessions => Term::Sessions,
            Resource::BudgetStorage => Term::Storage,
            Resource::BudgetLogRate => Term::LogRate,
            Resource::BudgetMemory => Term::Memory,
            Resource::BudgetTempFiles => Term::TempFiles,
            _ => return None,
        })
    }

    pub fn is_quota(self) -> bool {
        matches!(self, Resource::DatabaseSize | Resource::BudgetStorage)
    }

    /// The term of an objective that caps it. `None` for what only a machine or a server has.
    pub fn limit(self) -> Option<Term> {
        Some(match self {
            Resource::Cpu => Term::CpuMax,
            Resource::DatabaseSize => Term::Storage,
            Resource::Workers => Term::ActiveStatements,
            Resource::SessionMemory => Term::SessionMemory,
            Resource::Sessions => Term::Sessions,
            Resource::Logins => Term::LoginsPerSecond,
            Resource::LogRate => Term::LogRate,
            Resource::OutputRate => Term::OutputRate,
            Resource::TransactionAge => Term::TransactionAge,
            Resource::TransactionLog => Term::TransactionLog,
            Resource::TransactionLocks => Term::TransactionLocks,
            Resource::TempFiles => Term::TempFiles,
            _ => return None,
        })
    }

    pub fn name(self) -> &'static str {
        match self {
            Resource::DataSpace => "data-space",
            Resource::LogSpace => "log-space",
            Resource::LogWriteDelay => "log-write-delay",
            Resource::DataReadDelay => "data-read-delay",
            Resource::Cpu => "cpu",
            Resource::DatabaseSize => "database-size",
            Resource::Workers => "workers",
            Resource::Memory => "memory",
            Resource::Sessions => "sessions",
            Resource::Logins => "logins",
            Resource::LogRate => "log-rate",
            Resource::OutputRate => "output-rate",
            Resource::TransactionAge => "transaction-age",
            Resource::TransactionLog => "transaction-log",
            Resource::TransactionLocks => "transaction-locks",
            Resource::SessionMemory => "session-memory",
            Resource::ReplayLag => "replay-lag",
            Resource::TransactionIds => "transaction-ids",
            Resource::TempFiles => "temp-files",
            Resource::BudgetSessions => "budget-sessions",
            Resource::BudgetStorage => "budget-storage",
            Resource::BudgetLogRate => "budget-log-rate",
            Resource::BudgetMemory => "budget-memory",
            Resource::BudgetTempFiles => "budget-temp-files",
        }
    }

    /// The nearest of SQL Azure's resources. It calls 6 "internal".
    fn index(self) -> u32 {
        match self {
            Resource::DataSpace | Resource::TempFiles | Resource::BudgetTempFiles => 0,
            Resource::LogSpace
            | Resource::TransactionAge
            | Resource::TransactionLog
            | Resource::TransactionIds => 1,
            Resource::LogWriteDelay | Resource::LogRate | Resource::ReplayLag | Resource::BudgetLogRate => 2,
            Resource::DataReadDelay | Resource::OutputRate => 3,
            Resource::Cpu => 4,
            Resource::DatabaseSize | Resource::BudgetStorage => 5,
            Resource::Memory
            | Resource::SessionMemory
            | Resource::TransactionLocks
            | Resource::BudgetMemory => 6,
            Resource::Workers | Resource::Sessions | Resource::Logins | Resource::BudgetSessions => 7,
        }
    }

    pub fn code(self, level: Level, mode: Mode) -> u32 {
        mode as u32 | (level as u32) << (8 + 2 * self.index())
    }

    /// That of a database's use.
    pub fn unit(self) -> Unit {
        match self {
            Resource::DataSpace
            | Resource::LogSpace
            | Resource::LogWriteDelay
            | Resource::DataReadDelay
            | Resource::LogRate
            | Resource::ReplayLag
            | Resource::BudgetLogRate
            | Resource::OutputRate => Unit::BytesPerSecond,
            Resource::Cpu => Unit::Cores,
            Resource::DatabaseSize
            | Resource::Memory
            | Resource::SessionMemory
            | Resource::TempFiles
            | Resource::BudgetStorage
            | Resource::BudgetMemory
            | Resource::BudgetTempFiles
            | Resource::TransactionLog => Unit::Bytes,
            Resource::Workers
            | Resource::Sessions
            | Resource::Logins
            | Resource::TransactionLocks
            | Resource::BudgetSessions
            | Resource::TransactionIds => Unit::Count,
            Resource::TransactionAge => Unit::Milliseconds,
        }
    }

    pub fn sqlstate(self) -> &'static str {
        match self {
            Resource::DataSpace | Resource::LogSpace | Resource::DatabaseSize | Resource::BudgetStorage => {
                "53100"
            }
            Resource::Memory | Resource::SessionMemory | Resource::BudgetMemory => "53200",
            Resource::Workers | Resource::Sessions | Resource::BudgetSessions => "53300",
            Resource::Logins
            | Resource::TransactionAge
            | Resource::TransactionLog
            | Resource::TempFiles
            | Resource::BudgetTempFiles
            | Resource::TransactionLocks => "53400",
            Resource::LogWriteDelay
            | Resource::DataReadDelay
            | Resource::Cpu
            | Resource::LogRate
            | Resource::ReplayLag
            | Resource::TransactionIds
            | Resource::BudgetLogRate
            | Resource::OutputRate => "53000",
        }
    }

    /// The mode in which the cycle puts a database.
    pub fn mode(self, level: Level) -> Mode {
        match (self, level) {
            (
                Resource::DataSpace | Resource::LogSpace | Resource::LogWriteDelay | Resource::TransactionIds,
                Level::Soft,
            ) => Mode::NoInsertUpdate,
            (
                Resource::DataSpace | Resource::LogSpace | Resource::LogWriteDelay | Resource::TransactionIds,
                Level::Hard,
            ) => Mode::NoWrites,
            (Resource::DataReadDelay | Resource::Cpu, Level::Hard) => Mode::Nothing,
            (Resource::DatabaseSize | Resource::BudgetStorage, Level::Hard) => Mode::NoInsertUpdate,
            _ => Mode::None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_codes_are_those_of_sql_azure() {
        let code = |resource: Resource, level| resource.code(level, resource.mode(level));
        assert_eq!(code(Resource::LogWriteDelay, Level::Soft), 4097);
        assert_eq!(code(Resource::Cpu, Level::Hard), 131_075);
        assert_eq!(code(Resource::DatabaseSize, Level::Hard), 524_289);
        assert_eq!(code(Resource::DataSpace, Level::Hard), 514);
    }
}
