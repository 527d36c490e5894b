//! Which of two regions owns a logical server. Pure.
//!
//! Each region keeps an [`ServerOwnership`] in its map, and tells it to the other again and again. That is the whole protocol:
//! messages may be lost, late or repeated, and a region that restarts goes on from its record
//! (safety:ownership-settles).
//!
//! ```text
//! Owner ─ drain ─▶ Draining ─ offer ─▶ Closed ─ the follower declines ─▶ Owner
//!                                        └─ it takes the offer ─▶ Superseded ─ follow ─▶ Follower
//! ```
//!
//! `End` says where the WAL of the server's databases ends.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ServerOwnership<End> {
    /// That of the latest owner that this region knows of. Each takeover raises it.
    pub generation: u64,
    /// Within the generation: how often the owner has closed, or the last of those times that the follower has declined.
    pub attempt: u64,
    pub role: RegionRole<End>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum RegionRole<End> {
    Owner,
    /// An owner whose gates are closed for a planned switch. It has offered nothing yet.
    Draining,
    /// An owner that waits for the follower's word: after its offer, or without one after an outage of its own.
    Closed(Option<End>),
    /// A former owner. Its copies may have commits that the new owner lacks.
    Superseded,
    Follower,
}

impl<End: Clone> Default for ServerOwnership<End> {
    fn default() -> Self {
        Self::first(false)
    }
}

impl<End: Clone> ServerOwnership<End> {
    /// When a server gets its second region.
    pub fn first(is_owner: bool) -> Self {
        ServerOwnership {
            generation: 1,
            attempt: 0,
            role: if is_owner { RegionRole::Owner } else { RegionRole::Follower },
        }
    }

    /// Whether its gates may be open (safety:one-owner).
    pub fn may_serve(&self) -> bool {
        matches!(self.role, RegionRole::Owner)
    }

    pub fn follows(&self) -> bool {
        matches!(self.role, RegionRole::Superseded | RegionRole::Follower)
    }

    fn with(&self, role: RegionRole<End>) -> Self {
        ServerOwnership { role, ..*self }
    }

    fn next_attempt(&self, role: RegionRole<End>) -> Self {
        ServerOwnership { generation: self.generation, attempt: self.attempt + 1, role }
    }

    fn begin(generation: u64, role: RegionRole<End>) -> Self {
        ServerOwnership { generation, attempt: 0, role }
    }

    /// Begins a planned switch. Each step is `None` in a role that does not allow it.
    pub fn drain(&self) -> Option<Self> {
        self.may_serve().then(|| self.with(RegionRole::Draining))
    }

    /// Gives a planned switch up, which is the owner's own decision until it has made its offer.
    pub fn cancel(&self) -> Option<Self> {
        matches!(self.role, RegionRole::Draining).then(|| self.with(RegionRole::Owner))
    }

    /// Once the primaries have stopped.
    pub fn offer(&self, end: End) -> Option<Self> {
        matches!(self.role, RegionRole::Draining).then(|| self.next_attempt(RegionRole::Closed(Some(end))))
    }

    /// For a region whose map had no majority. It may have been failed over meanwhile, and nobody else can fence it
    /// (safety:returns-closed). An offer stands, but an answer to an earlier question must not open it.
    pub fn after_outage(&self) -> Self {
        match self.role {
            RegionRole::Owner | RegionRole::Draining => self.next_attempt(RegionRole::Closed(None)),
            RegionRole::Closed(_) => self.next_attempt(self.role.clone()),
            RegionRole::Superseded | RegionRole::Follower => self.clone(),
        }
    }

    /// An operator's word that this region serves, whatever the other one does.
    pub fn force(&self) -> Option<Self> {
        Some(match self.role {
            RegionRole::Owner | RegionRole::Draining => return None,
            // The other region may have taken the offer, or been forced.
            RegionRole::Closed(_) => Self::begin(self.generation + 2, RegionRole::Owner),
            RegionRole::Superseded | RegionRole::Follower => {
                Self::begin(self.generation + 1, RegionRole::Owner)
            }
        })
    }

    /// Once what its copies have beyond the fork is kept as databases of their own (safety:surplus-is-kept).
    pub fn follow(&self) -> Option<Self> {
        matches!(self.role, RegionRole::Superseded).then(|| self.with(RegionRole::Follower))
    }

    /// What this region must record, before it says anything more, when it hears of the other's record. `holds` tells
    /// whether a quorum of its copies has all WAL up to an end.
    pub fn hear(&self, theirs: &Self, holds: impl FnOnce(&End) -> bool) -> Self {
        use RegionRole::*;
        let is_newer = theirs.attempt > self.attempt;
        match (&self.role, &theirs.role) {
            (Follower, _) if theirs.generation > self.generation => Self::begin(theirs.generation, Follower),
            _ if theirs.generation > self.generation => Self::begin(theirs.generation, Superseded),
            _ if theirs.generation < self.generation => self.clone(),
            (Follower, Closed(Some(end))) if is_newer && holds(end) => {
                Self::begin(self.generation + 1, Owner)
            }
            // Declined for good, so that a late copy of the offer is not taken.
            (Follower, Closed(_)) if is_newer => ServerOwnership { attempt: theirs.attempt, ..self.clone() },
            (Closed(_), Follower) if theirs.attempt >= self.attempt => self.with(Owner),
            _ => self.clone(),
        }
    }
}
