//! Chooses what may be deleted, and proves with the planner that no promised restore needs it. Pure.

use crate::catalogue::{Catalogue, StoredObject};
use crate::names::{BaseId, Moment, ObjectName, segment_start};
use crate::planner::{RestoreTarget, plan};
use chrono::TimeDelta;
use quorate_model::Lsn;
use std::collections::{BTreeMap, BTreeSet};
use uuid::Uuid;

/// `None` for a base whose manifest cannot be read.
pub type PacksOfBases = BTreeMap<BaseId, Option<BTreeSet<Uuid>>>;

#[derive(Clone, Copy, Debug)]
pub struct RetentionPolicy {
    /// Every moment of this last stretch of time stays restorable.
    pub keep: TimeDelta,
    /// Everything stays for so much longer, because backups and restores that have begun may still use it.
    pub grace: TimeDelta,
}

impl RetentionPolicy {
    fn horizon(self, now: Moment) -> Moment {
        earlier(earlier(now, self.keep), self.grace)
    }
}

fn earlier(time: Moment, by: TimeDelta) -> Moment {
    time.checked_sub_signed(by.abs()).unwrap_or(Moment::MIN_UTC)
}

/// The objects to delete, in a safe order, or the restore that they would break. `now` is by the store's clock.
pub fn deletions(
    catalogue: &Catalogue,
    packs: &PacksOfBases,
    policy: RetentionPolicy,
    now: Moment,
) -> Result<Vec<ObjectName>, RestoreTarget> {
    let proposed = propose(catalogue, packs, policy, now);
    match first_broken(catalogue, packs, &proposed, policy.horizon(now)) {
        Some(target) => Err(target),
        None => Ok(proposed.into_iter().collect()),
    }
}

fn is_whole(catalogue: &Catalogue, packs: &PacksOfBases, base: &BaseId) -> bool {
    let used = packs.get(base).and_then(Option::as_ref);
    used.is_some_and(|used| used.iter().all(|pack| catalogue.has(&ObjectName::Pack(*pack))))
}

fn propose(
    catalogue: &Catalogue,
    packs: &PacksOfBases,
    policy: RetentionPolicy,
    now: Moment,
) -> BTreeSet<ObjectName> {
    // The store's clock and the database's must agree, so that one wrong clock deletes nothing.
    let is_old =
        |base: &BaseId, object: &StoredObject| base.finished.max(object.stored) <= policy.horizon(now);
    let has_log = |base: &BaseId| catalogue.runs.iter().any(|run| run.bases.contains(base));
    let anchor = catalogue
        .bases()
        .rfind(|(base, object)| is_old(base, object) && has_log(base) && is_whole(catalogue, packs, base))
        .map(|(base, _)| base);
    let stays = |(base, object): &(BaseId, &StoredObject)| Some(*base) >= anchor || !is_old(base, object);
    let kept = BTreeSet::from_iter(catalogue.bases().filter(stays).map(|(base, _)| base));
    let first_needed =
        anchor.and(kept.iter().map(|base| segment_start(catalogue.segments, base.start)).min());
    let is_before = |lsn: Lsn| first_needed.is_some_and(|first| lsn < first);
    // With a manifest that cannot be read, any pack may be in use.
    let used: Option<Vec<_>> = kept.iter().map(|base| packs.get(base)?.as_ref()).collect();
    let goes = |object: &&StoredObject| {
        let is_settled = object.stored <= earlier(now, policy.grace);
        match object.name {
            ObjectName::Base(base) => !kept.contains(&base),
            ObjectName::Pack(id) => {
                is_settled && used.as_ref().is_some_and(|used| used.iter().all(|packs| !packs.contains(&id)))
            }
            ObjectName::Piece { segment, .. } => {
                is_before(segment.start) || is_settled && catalogue.has(&ObjectName::Segment(segment))
            }
            ObjectName::Segment(segment) | ObjectName::SegmentTime { segment, .. } => {
                is_before(segment.start)
            }
            ObjectName::Quiet { lsn, .. } | ObjectName::Point { lsn, .. } => is_before(lsn),
            ObjectName::History(_) => false,
        }
    };
    catalogue.objects.iter().filter(goes).map(|object| object.name).collect()
}

/// Whether a time can be restored, and from which bases, changes only where a base or a run ends. So those times and their
/// neighbours stand for every moment.
fn promised(
    catalogue: &Catalogue,
    after: &Catalogue,
    horizon: Moment,
) -> impl Iterator<Item = RestoreTarget> {
    let ends = catalogue.runs.iter().chain(&after.runs).map(|run| run.until);
    let named = catalogue.bases().map(|(base, _)| base.finished).chain(ends);
    let around = named.flat_map(|time| [-1, 0, 1].map(|us| time + TimeDelta::microseconds(us)));
    let times = BTreeSet::from_iter(around.filter(|time| *time > horizon).chain([horizon]));
    // The end of the last run that has a base, which is not `Latest` behind a gap.
    let end =
        catalogue.runs.iter().rfind(|run| !run.bases.is_empty()).map(|run| RestoreTarget::Lsn(run.range.end));
    times.into_iter().map(RestoreTarget::Time).chain([RestoreTarget::Latest]).chain(end)
}

fn first_broken(
    before: &Catalogue,
    packs: &PacksOfBases,
    deleted: &BTreeSet<ObjectName>,
    horizon: Moment,
) -> Option<RestoreTarget> {
    let left = before.objects.iter().copied().filter(|object| !deleted.contains(&object.name));
    let after = Catalogue::new(before.segments, before.timelines.clone(), left.collect());
    let restorable = |catalogue| {
        let whole = BTreeSet::from_iter(packs.keys().filter(|base| is_whole(catalogue, packs, base)));
        move |target: &RestoreTarget| {
            plan(catalogue, target).is_ok_and(|found| {
                [found.base].iter().chain(&found.older_bases).any(|base| whole.contains(base))
            })
        }
    };
    let (was, is) = (restorable(before), restorable(&after));
    promised(before, &after, horizon).find(|target| was(target) && !is(target))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{MadeArchive, MadeStep::*, any_archive, config, second};
    use proptest::prelude::*;

    fn keeping(seconds: i64) -> RetentionPolicy {
        RetentionPolicy { keep: TimeDelta::seconds(seconds), grace: TimeDelta::seconds(15) }
    }

    fn three_bases() -> MadeArchive {
        MadeArchive::of(&[
            Write(300),
            Base,
            Write(300),
            Write(300),
            Base,
            Write(300),
            Write(300),
            Base,
            Write(9),
            Quiet,
        ])
    }

    fn bases_deleted(sample: &MadeArchive, now: Moment) -> usize {
        let names = deletions(&sample.catalogue(), &sample.packs, keeping(0), now).unwrap();
        names.iter().filter(|name| matches!(name, ObjectName::Base(_))).count()
    }

    #[test]
    fn a_base_goes_only_once_a_later_one_is_old_and_whole() {
        let mut sample = three_bases();
        assert_eq!([64, 65, 95, 1_000_000].map(|now| bases_deleted(&sample, second(now))), [0, 1, 2, 2]);
        sample.objects.retain(|object| object.name != ObjectName::Pack(Uuid::from_u128(2)));
        assert_eq!(bases_deleted(&sample, second(95)), 1);
    }

    #[test]
    fn one_wrong_clock_deletes_no_base() {
        for stored in [second(-31_536_000), second(31_536_000)] {
            let mut sample = three_bases();
            sample.objects.iter_mut().for_each(|object| object.stored = stored);
            assert_eq!(
                bases_deleted(&sample, stored + TimeDelta::seconds(if stored < second(0) { 99 } else { 9 })),
                0
            );
        }
    }

    #[test]
    fn packs_stay_while_they_are_young_or_a_manifest_is_unreadable() {
        let (mut sample, stray) = (three_bases(), ObjectName::Pack(Uuid::max()));
        sample.objects.push(StoredObject { name: stray, bytes: 1, stored: second(100) });
        let goes = |sample: &MadeArchive, now| {
            deletions(&sample.catalogue(), &sample.packs, keeping(999), second(now)).unwrap().contains(&stray)
        };
        assert!(!goes(&sample, 114) && goes(&sample, 115));
        sample.packs.last_entry().unwrap().insert(None);
        assert!(!goes(&sample, 115));
    }

    #[test]
    fn the_guard_catches_each_planted_deletion_of_what_is_needed() {
        let (sample, policy) = (three_bases(), keeping(30));
        let catalogue = sample.catalogue();
        let proposed = propose(&catalogue, &sample.packs, policy, sample.now);
        let horizon = policy.horizon(sample.now);
        let oldest = plan(&catalogue, &RestoreTarget::Time(horizon)).unwrap();
        let log =
            catalogue.extents(&(oldest.log.start..Lsn(u64::MAX))).iter().map(|extent| extent.object.name);
        let others = [ObjectName::Base(oldest.base), ObjectName::Pack(Uuid::from_u128(0))];
        assert_eq!(first_broken(&catalogue, &sample.packs, &proposed, horizon), None);
        for needed in log.chain(others) {
            let planted = proposed.iter().copied().chain([needed]).collect();
            assert!(first_broken(&catalogue, &sample.packs, &planted, horizon).is_some(), "{needed:?}");
        }
    }

    proptest! {
        #![proptest_config(config())]
        #[test]
        fn what_was_promised_is_planned_alike_after_any_part_of_the_deletions(
            sample in any_archive(), keep in 0..300i64, done in any::<prop::sample::Index>(),
        ) {
            let (before, policy) = (sample.catalogue(), keeping(keep));
            let names = deletions(&before, &sample.packs, policy, sample.now).unwrap();
            for count in [done.index(names.len() + 1), names.len()] {
                let mut rest = sample.clone();
                rest.objects.retain(|object| !names[..count].contains(&object.name));
                let after = rest.catalogue();
                prop_assert!(after.bases().all(|(base, _)| is_whole(&after, &sample.packs, &base)));
                for target in sample.times().filter(|time| *time >= policy.horizon(sample.now)).map(RestoreTarget::Time) {
                    let essence = |catalogue| plan(catalogue, &target).ok().map(|found| (found.base, found.stop));
                    prop_assert_eq!(essence(&before), essence(&after));
                }
                if count == names.len() {
                    prop_assert_eq!(deletions(&after, &sample.packs, policy, sample.now), Ok(Vec::new()));
                }
            }
        }
    }
}
