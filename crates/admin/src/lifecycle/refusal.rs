//! The SQLSTATE, reason and hint of a statement that is refused for its database's state.

use super::Part;
use quorate_model::{ActivityState, CommandError, Database, Existence, Home, PartitionMap, SqlError, lookup};

pub(super) enum StateRefusal {
    /// The statement has no meaning in this state.
    WrongState,
    /// The statement needs a primary in this region.
    Unavailable,
    /// The statement would begin a second operation.
    Busy,
    /// The database is dropped, or will be before the statement could end.
    Gone,
    KeptAwake,
    NoImport,
    NoCopy,
    NoRebuild,
    NothingLost,
}

impl StateRefusal {
    pub(super) fn error(self, map: &PartitionMap, database: &Database, part: Part) -> SqlError {
        let name = map.full_name(database);
        let (state, hint) = describe(map, database, part);
        let reason = format!("database \"{name}\" {state}");
        match self {
            StateRefusal::WrongState => SqlError::wrong_state(reason).hint(hint),
            StateRefusal::Unavailable => SqlError::unavailable(reason).hint(hint),
            StateRefusal::Busy => match database.operation {
                Some(operation) => {
                    SqlError::from(CommandError::Busy(operation)).detail(format!("The {reason}."))
                }
                None => SqlError::wrong_state(reason).hint(hint),
            },
            StateRefusal::Gone if database.is_dropping() => SqlError::unknown_database(reason).hint(hint),
            StateRefusal::Gone => lookup::was_dropped(name),
            StateRefusal::KeptAwake => SqlError::in_use(format!("{reason}, which keeps it awake")).hint(hint),
            StateRefusal::NoImport => {
                SqlError::wrong_state(format!("database \"{name}\" is not being imported"))
                    .hint("SHOW IMPORTS lists the databases that are.")
            }
            StateRefusal::NoCopy => {
                SqlError::wrong_state(format!("{name} is not a copy of another region's"))
                    .hint("Run a drill in the region that follows; SHOW GEO tells which that is.")
            }
            StateRefusal::NoRebuild => SqlError::wrong_state(reason)
                .hint("In a region that follows, MOVE REPLICA builds a new replica on another node."),
            StateRefusal::NothingLost => SqlError::wrong_state(format!(
                "{reason}, so nothing is lost: a forced recovery is for a database that has lost its quorum"
            ))
            .hint(hint),
        }
    }
}

/// Returns the state as the predicate of a sentence, and the next step.
fn describe(map: &PartitionMap, database: &Database, part: Part) -> (String, String) {
    let name = map.full_name(database);
    let region = map.geo(database.server).map_or("?", |geo| geo.region.as_str());
    let wait = match database.operation {
        Some(operation) => format!("WAIT OPERATION {operation} waits until that ends."),
        None => "See SHOW OPERATIONS.".to_owned(),
    };
    let wake = format!("Run WAKE DATABASE {name} first.");
    match part {
        Part::Existence(Existence::Creating) => ("is being created".into(), wait),
        Part::Existence(Existence::Importing) => ("is being imported".into(), "See SHOW IMPORTS.".into()),
        Part::Existence(Existence::Live) => ("is in use".into(), "See SHOW DATABASES.".into()),
        Part::Existence(Existence::Frozen) => ("is frozen for a cutover".into(), "See SHOW IMPORTS.".into()),
        Part::Existence(Existence::Dropping) => ("is already being dropped".into(), wait),
        Part::Existence(Existence::Dropped) | Part::Activity(ActivityState::Stopped) => {
            ("was dropped".into(), "See SHOW DROPPED.".into())
        }
        Part::Home(Home::Alone | Home::Local) => ("is only in this region".into(), "See SHOW GEO.".into()),
        Part::Home(Home::Owned) => (format!("has copies in region \"{region}\""), "See SHOW GEO.".into()),
        Part::Home(Home::Switching) => (
            format!("is switching to region \"{region}\""),
            "Repeat the statement at the owner once SHOW GEO shows that the switch has ended.".into(),
        ),
        Part::Home(Home::Closed) => (
            format!("is closed until region \"{region}\" answers"),
            "See SHOW GEO. If that region is lost, FORCE FAILOVER opens the database here.".into(),
        ),
        Part::Home(Home::Following) => (
            format!("is a copy, and region \"{region}\" owns its server"),
            format!("Run the statement in {region}, or FORCE FAILOVER here if that region is lost."),
        ),
        Part::Activity(ActivityState::Awake) => ("is awake".into(), "See SHOW DATABASES.".into()),
        Part::Activity(ActivityState::FallingAsleep) => ("is falling asleep".into(), wake),
        Part::Activity(ActivityState::Asleep) => ("is asleep".into(), wake),
        Part::Activity(ActivityState::Waking) => ("is waking".into(), wake),
    }
}
