//! The kinds of heavy work, and the rules of each.

use std::time::Duration;

/// In the order of priority, the highest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WorkKind {
    /// The first start of a replica whose database cannot commit.
    QuorumStart,
    /// A copy or a rewind for a database that cannot commit.
    QuorumCopy,
    Wake,
    /// A secondary of a new, empty database. Creations that have begun end before others begin.
    CreationCopy,
    /// The primary of a new, empty database.
    Creation,
    /// A replica of a database that is created from a template.
    Template,
    /// A replica of a database that is created from an archive.
    Restore,
    /// The first start of a replica whose database commits without it.
    Start,
    Rewind,
    /// A copy that replaces or moves a replica.
    Rebuild,
    /// A copy from the other region.
    Seed,
    /// The preparation of a primary for sleep.
    Sleep,
    /// The image for new databases, or its spare copies.
    Image,
    /// The base backup of a database that has no usable one.
    FirstBackup,
    /// The listing and pruning of an archive.
    Survey,
    Backup,
    /// A restore test.
    Proof,
    /// A scrub that an operator or a repair waits for.
    Check,
    Scrub,
}

/// What the number of places follows from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkLimits {
    pub processors: usize,
    /// How many rebuilt and moved replicas the cluster's settings let a node receive at once.
    pub copies: usize,
    /// Most nodes are slow.
    pub is_overloaded: bool,
}

impl WorkLimits {
    pub(super) fn short_places(self) -> usize {
        self.processors.max(2)
    }

    /// The places that work of this kind competes for. Long work never gets those of short work.
    pub(super) fn places_for(self, kind: WorkKind) -> usize {
        match kind {
            // The leader has admitted the copy, and commits wait for it.
            WorkKind::QuorumCopy => usize::MAX,
            _ if kind.is_long() => self.short_places() + self.copies,
            _ => self.short_places(),
        }
    }

    /// How long work keeps its place if it begins while `running` others of its kind go on. On an overloaded machine
    /// all of them overrun, so the turns double. Without overload they soon stop growing, because the work then waits
    /// for something that other work may not need.
    pub(super) fn turn_for(self, kind: WorkKind, running: usize) -> Option<Duration> {
        let most_doublings = if self.is_overloaded { 6 } else { 3 };
        let doublings = (running / self.short_places()).min(most_doublings);
        kind.shortest_turn().map(|turn| turn * (1 << doublings))
    }

    /// How much work of this kind may run at once, with or without a place.
    pub(super) fn most_of(self, kind: WorkKind) -> usize {
        use WorkKind::*;
        match kind {
            QuorumStart | QuorumCopy | Wake | Template | Restore | Start | Rewind | Check => usize::MAX,
            CreationCopy => 2 * self.short_places(),
            Creation => self.short_places(),
            Rebuild => self.copies.max(1),
            Sleep => 8,
            Seed | FirstBackup | Survey => 2,
            // All proofs of a node use one directory.
            Image | Backup | Proof | Scrub => 1,
        }
    }
}

impl WorkKind {
    pub const ALL: [WorkKind; 19] = {
        use WorkKind::*;
        [
            QuorumStart,
            QuorumCopy,
            Wake,
            CreationCopy,
            Creation,
            Template,
            Restore,
            Start,
            Rewind,
            Rebuild,
            Seed,
            Sleep,
            Image,
            FirstBackup,
            Survey,
            Backup,
            Proof,
            Check,
            Scrub,
        ]
    };

    pub fn name(self) -> &'static str {
        match self {
            WorkKind::QuorumStart => "quorum_start",
            WorkKind::QuorumCopy => "quorum_copy",
            WorkKind::Wake => "wake",
            WorkKind::CreationCopy => "creation_copy",
            WorkKind::Creation => "creation",
            WorkKind::Template => "template",
            WorkKind::Restore => "restore",
            WorkKind::Start => "start",
            WorkKind::Rewind => "rewind",
            WorkKind::Rebuild => "rebuild",
            WorkKind::Seed => "seed",
            WorkKind::Sleep => "sleep",
            WorkKind::Image => "image",
            WorkKind::FirstBackup => "first_backup",
            WorkKind::Survey => "survey",
            WorkKind::Backup => "backup",
            WorkKind::Proof => "proof",
            WorkKind::Check => "check",
            WorkKind::Scrub => "scrub",
        }
    }

    /// Short work that outlasts its [turn](WorkLimits::turn_for), such as a start that replays WAL, gives up its place
    /// and goes on. Long work keeps its place.
    fn shortest_turn(self) -> Option<Duration> {
        use WorkKind::*;
        match self {
            Sleep => Some(Duration::from_millis(100)),
            QuorumStart | Start => Some(Duration::from_millis(500)),
            Wake | Rewind => Some(Duration::from_secs(2)),
            CreationCopy | Creation => Some(Duration::from_secs(5)),
            QuorumCopy | Template | Restore | Rebuild | Seed | Image | FirstBackup | Survey | Backup
            | Proof | Check | Scrub => None,
        }
    }

    pub(super) fn is_long(self) -> bool {
        self.shortest_turn().is_none()
    }

    /// Whether a place that `other` holds counts against this kind. Running work is never interrupted, so the
    /// kinds that must not wait for lower priorities overlook their places.
    pub(super) fn waits_for(self, other: WorkKind) -> bool {
        let overlooks_lower = self <= WorkKind::Wake
            || matches!(self, WorkKind::Template | WorkKind::Restore | WorkKind::Rebuild);
        self.is_long() == other.is_long() && !(overlooks_lower && other > self)
    }

    /// After this wait, a kind that holds no place gets an extra one. So no kind starves, and no two kinds can
    /// deadlock, on one node or across nodes.
    pub(super) fn patience(self) -> Duration {
        use WorkKind::*;
        Duration::from_secs(match self {
            QuorumStart | QuorumCopy | Wake | Template | Restore => 0,
            CreationCopy | Creation | Start | Rewind | Rebuild | Sleep | Image => 2,
            Seed | FirstBackup | Survey | Backup | Proof | Check => 60,
            Scrub => 600,
        })
    }
}
