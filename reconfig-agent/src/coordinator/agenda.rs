//! Chooses the databases that a pass of the coordinator decides on, so that its cost follows the trouble and not the
//! size of the map. A slow sweep over all databases finds what nobody announced, such as reports that stop.

use crate::decide::Urgency;
use quorate_model::{DatabaseId, DatabaseTable};
use std::collections::BTreeSet;

/// How many ailing databases, and how many of all, a tick takes in turn.
const TURN: usize = 256;
/// The least ticks from one sweep to the next.
const SWEEP_TICKS: u32 = 10;
/// One of so many sweeps takes the databases that sleep.
const SWEEPS_ASLEEP: u32 = 5;

#[derive(Default)]
pub struct Agenda {
    news: BTreeSet<DatabaseId>,
    busy: BTreeSet<DatabaseId>,
    ailing: BTreeSet<DatabaseId>,
    next_ailing: DatabaseId,
    next_swept: DatabaseId,
    /// Since the last sweep began.
    ticks: u32,
    sweeps: u32,
}

impl Agenda {
    /// Puts databases into the next pass.
    pub fn note(&mut self, databases: impl IntoIterator<Item = DatabaseId>) {
        self.news.extend(databases);
    }

    /// Records what a pass found.
    pub fn rate(&mut self, database: DatabaseId, urgency: Urgency) {
        for (list, of) in [(&mut self.busy, Urgency::Busy), (&mut self.ailing, Urgency::Ailing)] {
            if urgency == of {
                list.insert(database);
            } else {
                list.remove(&database);
            }
        }
    }

    /// The databases of a pass. While few are unsettled, they are in every pass.
    pub fn take(&mut self, all: &DatabaseTable, is_tick: bool) -> BTreeSet<DatabaseId> {
        let mut due = std::mem::take(&mut self.news);
        if is_tick || self.busy.len() + self.ailing.len() <= TURN {
            due.extend(&self.busy);
            let ailing = self.ailing.range(self.next_ailing..).copied();
            self.next_ailing = take_turn(ailing, &mut due);
        }
        if is_tick {
            self.sweep(all, &mut due);
        }
        due
    }

    fn sweep(&mut self, all: &DatabaseTable, due: &mut BTreeSet<DatabaseId>) {
        self.ticks += 1;
        if self.next_swept == DatabaseId::default() {
            if self.ticks < SWEEP_TICKS && self.sweeps > 0 {
                return;
            }
            (self.ticks, self.sweeps) = (0, self.sweeps % SWEEPS_ASLEEP + 1);
        }
        let mut turn = BTreeSet::new();
        self.next_swept = take_turn(all.keys_from(self.next_swept), &mut turn);
        let is_due =
            |id: &DatabaseId| self.sweeps == 1 || all.get(id).is_some_and(|database| !database.is_asleep());
        due.extend(turn.into_iter().filter(is_due));
    }
}

/// Returns where the next turn begins.
fn take_turn(mut waiting: impl Iterator<Item = DatabaseId>, due: &mut BTreeSet<DatabaseId>) -> DatabaseId {
    due.extend(waiting.by_ref().take(TURN));
    waiting.next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use quorate_model::{Command, NodeId, NodeRecord, PartitionMap};

    fn table(databases: usize) -> DatabaseTable {
        let mut map = PartitionMap::default();
        let placement = vec![NodeId(1), NodeId(2)];
        let mut commands =
            Vec::from_iter(placement.iter().map(|id| Command::RegisterNode(NodeRecord::sample(*id))));
        commands.push(Command::CreateServer { name: "s".into(), admin: "a".into(), verifier: "x".into() });
        commands.extend((0..databases).map(|number| Command::CreateDatabase {
            server: "s".into(),
            name: format!("d{number}"),
            placement: placement.clone(),
            now_ms: 0,
        }));
        map.apply(Command::Batch(commands)).unwrap();
        map.databases
    }

    #[test]
    fn the_sweep_reaches_every_database_again_and_again() {
        let (all, mut agenda) = (table(2 * TURN + 1), Agenda::default());
        for _ in 0..2 {
            assert!(agenda.take(&all, false).is_empty());
            let turns = [(); 3].map(|()| agenda.take(&all, true));
            assert_eq!(turns.each_ref().map(BTreeSet::len), [TURN, TURN, 1]);
            assert!(turns.iter().flatten().eq(all.keys()));
            assert!((3..SWEEP_TICKS).all(|_| agenda.take(&all, true).is_empty()));
        }
    }

    #[test]
    fn news_comes_once_the_busy_at_each_tick_and_the_ailing_in_turn() {
        let (none, mut agenda) = (DatabaseTable::default(), Agenda::default());
        let (news, busy) = (DatabaseId(9_000), DatabaseId(9_001));
        agenda.note([news]);
        agenda.rate(busy, Urgency::Busy);
        assert_eq!(agenda.take(&none, false), [news, busy].into());
        assert_eq!(agenda.take(&none, false), [busy].into());
        let ailing = BTreeSet::from_iter((1..=2 * TURN as u64).map(DatabaseId));
        ailing.iter().for_each(|id| agenda.rate(*id, Urgency::Ailing));
        assert!(agenda.take(&none, false).is_empty());
        let (first, second) = (agenda.take(&none, true), agenda.take(&none, true));
        assert_eq!(&first & &second, [busy].into());
        assert_eq!(&first ^ &second, ailing);
        ailing.iter().chain([&busy]).for_each(|id| agenda.rate(*id, Urgency::Settled));
        assert!(agenda.take(&none, true).is_empty());
    }
}
