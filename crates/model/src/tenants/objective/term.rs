//! The terms of an objective.

use super::Unit;
use crate::settings::{Setting, SettingKind};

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
    Memory,
}

impl Term {
    pub const ALL: [Term; 14] = [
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
        Term::Memory,
    ];

    pub const fn setting(self) -> &'static Setting {
        use crate::settings::*;
        const ROWS: [Setting; 14] = [
            CPU,
            CPU_MAX,
            SESSION_MEMORY,
            TEMP_FILES,
            STORAGE,
            LOG_RATE,
            SESSIONS,
            ACTIVE_STATEMENTS,
            LOGINS_PER_SECOND,
            OUTPUT_RATE,
            TRANSACTION_AGE,
            TRANSACTION_LOG,
            TRANSACTION_LOCKS,
            MEMORY,
        ];
        &ROWS[self as usize]
    }

    /// The setting that limits its sum over a server's databases.
    pub fn budget_setting(self) -> Option<&'static Setting> {
        use crate::settings::*;
        Some(match self {
            Term::CpuMax => &BUDGET_CPU_MAX,
            Term::Memory => &BUDGET_MEMORY,
            Term::TempFiles => &BUDGET_TEMP_FILES,
            Term::Sessions => &BUDGET_SESSIONS,
            Term::Storage => &BUDGET_STORAGE,
            Term::LogRate => &BUDGET_LOG_RATE,
            _ => return None,
        })
    }

    pub const fn name(self) -> &'static str {
        self.setting().name
    }

    pub fn unit(self) -> Unit {
        match self.setting().kind {
            SettingKind::Quantity(unit, ..) => unit,
            _ => Unit::Count,
        }
    }
}
