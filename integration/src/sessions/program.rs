//! A test program: the ordered steps of several clients.

use std::fmt;

/// The pool mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, clap::ValueEnum)]
pub enum Mode {
    /// One backend per client.
    Session,
    /// Clients share backends.
    Transaction,
}

impl Mode {
    pub fn name(self) -> &'static str {
        match self {
            Mode::Session => "session",
            Mode::Transaction => "transaction",
        }
    }
}

/// A message of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ask {
    Query(String),
    Parse {
        name: String,
        text: String,
    },
    /// Binds the unnamed portal, with parameters and results as text.
    Bind {
        name: String,
        values: Vec<String>,
    },
    /// The statement of that name.
    Describe(String),
    /// The unnamed portal.
    Execute,
    Close(String),
    Sync,
}

/// Messages up to the one that is answered with ReadyForQuery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Segment {
    pub asks: Vec<Ask>,
    /// Data for COPY FROM STDIN.
    pub copy: String,
}

impl Segment {
    pub fn query(text: impl Into<String>) -> Segment {
        Segment { asks: vec![Ask::Query(text.into())], copy: String::new() }
    }

    /// A batch of the extended protocol, whose Sync is added.
    pub fn batch(asks: impl IntoIterator<Item = Ask>) -> Segment {
        Segment { asks: asks.into_iter().chain([Ask::Sync]).collect(), copy: String::new() }
    }
}

/// What happens to the primary, the mildest first. Plain PostgreSQL is left alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    Switchover,
    /// `kill -9` of its postmaster.
    Kill,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// The database is open again when the step begins.
    Before,
    /// While the step's statement runs.
    Within,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub client: usize,
    /// The step's number before shrinking. Rows that the step writes carry it.
    pub mark: usize,
    /// Sent in one write.
    pub segments: Vec<Segment>,
    pub fault: Option<(Fault, When)>,
    /// All clients idle first, long enough for the proxy to read their state.
    pub pause: bool,
    /// The manual says that it is refused.
    pub refusable: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Program {
    pub seed: u64,
    pub mode: Mode,
    pub clients: usize,
    /// Backends per node in transaction mode.
    pub pool_size: usize,
    pub steps: Vec<Step>,
}

impl Program {
    /// Removes the faults.
    pub fn undisturbed(mut self) -> Program {
        self.steps.iter_mut().for_each(|step| step.fault = None);
        self
    }
}

impl fmt::Display for Ask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Ask::Query(text) => write!(f, "Query {text}"),
            Ask::Parse { name, text } => write!(f, "Parse {name:?} {text}"),
            Ask::Bind { name, values } => write!(f, "Bind {name:?} {values:?}"),
            Ask::Describe(name) => write!(f, "Describe {name:?}"),
            Ask::Execute => f.write_str("Execute"),
            Ask::Close(name) => write!(f, "Close {name:?}"),
            Ask::Sync => f.write_str("Sync"),
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.pause {
            f.write_str("[pause] ")?;
        }
        match self.fault {
            Some((fault, When::Before)) => write!(f, "[{fault:?}] ")?,
            Some((fault, When::Within)) => write!(f, "[{fault:?} meanwhile] ")?,
            None => {}
        }
        write!(f, "client {}: ", self.client)?;
        let asks = self.segments.iter().flat_map(|segment| &segment.asks);
        let asks: Vec<String> = asks.map(Ask::to_string).collect();
        f.write_str(&asks.join(" | "))
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {}, {} mode, {} clients", self.seed, self.mode.name(), self.clients)?;
        if self.mode == Mode::Transaction {
            write!(f, ", pool_size {}", self.pool_size)?;
        }
        self.steps.iter().try_for_each(|step| write!(f, "\n  {:>3} {step}", step.mark))
    }
}
