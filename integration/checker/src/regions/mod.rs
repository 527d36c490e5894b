//! The model of a logical server's ownership by two regions.
//!
//! Each region is one durable record and one WAL, because its map and its replicas are checked by the other models. Every
//! record that a region has had may arrive at the other at any time, any number of times, or never. That covers cuts, and
//! crashes between any two steps.

pub mod rules;

use crate::property;
use quorate_model::regions::ownership::RegionRole;
use rules::{OwnershipRecord, OwnershipRules};
use stateright::{Model, Property};
use std::collections::BTreeSet;

/// More than a handover and a refusal need.
const HEALING_ROUNDS: usize = 6;

/// How often each may happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RegionBounds {
    pub writes: u8,
    pub switches: u8,
    pub forces: u8,
    pub outages: u8,
}

pub struct RegionsModel {
    pub bounds: RegionBounds,
    pub rules: OwnershipRules,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Region {
    record: OwnershipRecord,
    /// One bit for each commit, like `kept`.
    wal: u8,
    /// In databases that were set aside.
    kept: u8,
    /// All records that it has had.
    said: BTreeSet<OwnershipRecord>,
    /// Of an owner that has had an outage: the other region's generation then. It counts until it follows or is forced.
    least_generation: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RegionsState {
    regions: [Region; 2],
    acknowledged: u8,
    left: RegionBounds,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegionStep {
    Write,
    /// A follower gets the owner's next commit.
    Replicate,
    Drain,
    Cancel,
    Offer,
    Force,
    Outage,
    Follow,
    Hear(OwnershipRecord),
}

impl RegionsModel {
    fn step(&self, state: &RegionsState, at: usize, step: RegionStep) -> Option<RegionsState> {
        let (mut next, other) = (state.clone(), &state.regions[1 - at]);
        let (own, left) = (&mut next.regions[at], &mut next.left);
        let spend = |count: &mut u8| count.checked_sub(1).map(|rest| *count = rest);
        // The WAL of a generation comes from its owner, which may have closed since.
        let is_source =
            other.record.generation == own.record.generation && other.record.role != RegionRole::Follower;
        own.record = match step {
            RegionStep::Write => {
                spend(&mut left.writes).filter(|()| own.record.may_serve())?;
                let commit = state.acknowledged + 1;
                (own.wal, next.acknowledged) = (own.wal | commit, state.acknowledged | commit);
                own.record.clone()
            }
            RegionStep::Replicate => {
                let missing = Some(other.wal & !own.wal).filter(|missing| *missing > 0 && is_source)?;
                own.wal |= 1 << missing.trailing_zeros();
                Some(own.record.clone()).filter(|record| record.role == RegionRole::Follower)?
            }
            RegionStep::Drain => spend(&mut left.switches).and(own.record.drain())?,
            RegionStep::Cancel => (self.rules.cancel)(&own.record)?,
            RegionStep::Offer => own.record.offer(own.wal)?,
            RegionStep::Force => {
                own.least_generation = 0;
                spend(&mut left.forces).and((self.rules.force)(&own.record))?
            }
            RegionStep::Outage => {
                spend(&mut left.outages)?;
                if !matches!(own.record.role, RegionRole::Superseded | RegionRole::Follower) {
                    own.least_generation = other.record.generation;
                }
                (self.rules.after_outage)(&own.record)
            }
            RegionStep::Follow => {
                own.kept |= if self.rules.keeps_surplus { own.wal & !other.wal } else { 0 };
                (own.wal, own.least_generation) = (own.wal & other.wal, 0);
                own.record.follow()?
            }
            RegionStep::Hear(theirs) => (self.rules.hear)(&own.record, &theirs, own.wal),
        };
        own.said.insert(own.record.clone());
        Some(next).filter(|next| next != state)
    }

    fn was_forced(&self, state: &RegionsState) -> bool {
        state.left.forces < self.bounds.forces
    }

    /// With the link up, no operator and no new WAL at the follower.
    fn heals(&self, state: &RegionsState) -> bool {
        let mut state = state.clone();
        for at in (0..2 * HEALING_ROUNDS).map(|turn| turn % 2) {
            for step in [
                RegionStep::Hear(state.regions[1 - at].record.clone()),
                RegionStep::Offer,
                RegionStep::Follow,
            ] {
                state = self.step(&state, at, step).unwrap_or(state);
            }
        }
        let roles = state.regions.map(|region| region.record.role);
        roles.contains(&RegionRole::Owner) && roles.contains(&RegionRole::Follower)
    }
}

impl RegionsState {
    fn serving(&self) -> impl Iterator<Item = &Region> {
        self.regions.iter().filter(|region| region.record.may_serve())
    }
}

impl Model for RegionsModel {
    type State = RegionsState;
    type Action = (usize, RegionStep);

    fn init_states(&self) -> Vec<RegionsState> {
        let region = |is_owner| {
            let record = OwnershipRecord::first(is_owner);
            Region { said: [record.clone()].into(), record, wal: 0, kept: 0, least_generation: 0 }
        };
        vec![RegionsState { regions: [true, false].map(region), acknowledged: 0, left: self.bounds }]
    }

    fn actions(&self, state: &RegionsState, actions: &mut Vec<Self::Action>) {
        use RegionStep::*;
        for at in 0..2 {
            let heard = state.regions[1 - at].said.iter().cloned().map(Hear);
            let steps =
                [Write, Replicate, Drain, Cancel, Offer, Force, Outage, Follow].into_iter().chain(heard);
            actions.extend(steps.map(|step| (at, step)));
        }
    }

    fn next_state(&self, state: &RegionsState, (at, step): Self::Action) -> Option<RegionsState> {
        self.step(state, at, step)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(property::ONE_OWNER, |model: &Self, state: &RegionsState| {
                let [one, other] = state.regions.each_ref().map(|region| region.record.generation);
                state.serving().count() < 2 || model.was_forced(state) && one != other
            }),
            Property::always(property::SURPLUS_IS_KEPT, |model: &Self, state: &RegionsState| {
                let anywhere = state.regions.iter().fold(0, |all, region| all | region.wal | region.kept);
                let is_whole = |region: &Region| region.wal == state.acknowledged;
                anywhere == state.acknowledged && (model.was_forced(state) || state.serving().all(is_whole))
            }),
            Property::always(property::RETURNS_CLOSED, |_, state: &RegionsState| {
                state.serving().all(|region| region.record.generation >= region.least_generation)
            }),
            Property::always(property::OWNERSHIP_SETTLES, Self::heals),
        ]
    }
}
