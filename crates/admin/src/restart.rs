//! The orders that restart a node, and its answer. Since 0.6.

use serde::{Deserialize, Serialize};

// Their names in release 0.8.
pub use RestartRequest as RestartOrder;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestartRequest {
    Report,
    /// Also runs the installed programs, to learn their versions.
    Inspect,
    /// Restarts with the installed program. The node goes back unless the trial is extended or ended in this time.
    Try {
        seconds: u32,
    },
    /// Grants that time again.
    Extend,
    Keep,
    GoBack,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramStatus {
    pub state: TrialState,
    /// The PostgreSQL versions that the daemon was started with.
    pub postgres: String,
    pub installed: Option<InstalledPrograms>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrialState {
    Settled,
    Restarting { seconds: u32 },
    OnTrial,
    WentBack { why: String },
}

impl TrialState {
    pub fn name(&self) -> &'static str {
        match self {
            TrialState::Settled => "settled",
            TrialState::Restarting { .. } => "restarting",
            TrialState::OnTrial => "on trial",
            TrialState::WentBack { .. } => "went back",
        }
    }
}

/// The versions that a restart would run, or why they are not known.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstalledPrograms {
    pub quorate: Result<String, String>,
    /// The daemon runs that very file.
    pub is_running: bool,
    pub postgres: Result<String, String>,
}

/// The version in the output of `quorate --version`.
pub fn version_in(output: &str) -> Option<&str> {
    output.lines().find_map(|line| line.trim().strip_prefix("quorate "))
}
