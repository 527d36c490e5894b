//! Waits until a step's work has ended and the regions agree, and passes the owners' expectations on to the followers.

use super::expected::{ExpectedCopy, ExpectedDatabase};
use super::view::{FullName, RegionView};
use super::{ClusterPair, PendingOperation, STEP_LIMIT};
use crate::regions::RegionPair;
use crate::regions::RegionSide::{self, East, West};
use crate::wait;
use quorate_operator::OperatorCheck;
use std::collections::BTreeSet;

impl ClusterPair {
    pub(super) async fn finish_operations(&mut self) -> anyhow::Result<()> {
        for PendingOperation { side, id } in std::mem::take(&mut self.pending) {
            self.regions.admin(side).await?.wait_operation(&id, STEP_LIMIT).await?;
        }
        Ok(())
    }

    pub(super) async fn settle(&mut self) -> anyhow::Result<()> {
        self.finish_operations().await?;
        wait::until("the regions come to rest", STEP_LIMIT, async || {
            // A view consists of several listings, so it counts only if the one before it was the same.
            let before = self.views.each_ref().map(RegionView::catalog);
            self.read_views().await?;
            let has_changed = before != self.views.each_ref().map(RegionView::catalog);
            Ok(self.unrest().or(has_changed.then(|| "a change".to_owned())).map_or(Ok(()), Err))
        })
        .await?;
        if self.faults.are_regions_connected() {
            for side in [East, West] {
                self.pass_on_to(side)?;
            }
        }
        Ok(())
    }

    /// What is still under way, if anything.
    fn unrest(&self) -> Option<String> {
        self.faults.running_regions().into_iter().find_map(|side| {
            let view = self.view(side);
            let mut databases = view.databases.iter();
            let moving = databases.find(|(name, of)| !of.is_at_rest() && !view.is_closed(&name.0));
            let moving = moving.map(|(name, listed)| format!("{name:?} is {}", listed.phase));
            let disagreement = || {
                let mut paired = view.servers.keys().filter(|_| self.faults.are_regions_connected());
                paired.find_map(|server| self.disagreement(side, server))
            };
            let unrest = view.work.first().cloned().or(moving).or_else(disagreement)?;
            Some(format!("in {}, {unrest}", side.name()))
        })
    }

    fn disagreement(&self, side: RegionSide, server: &str) -> Option<String> {
        let here = self.view(side);
        let there = self.view(side.other());
        let own = here.pairing(server)?;
        let other = there.pairing(server);
        let is_settled = |role: &str| role == "owner" || role == "follower";
        if own.is_ending || !is_settled(&own.role) || other.is_none_or(|other| other.role == own.role) {
            return Some(format!("{server} is {own:?}, and in the other region {other:?}"));
        }
        if own.follows() {
            return None;
        }
        let names = here.copied_names(server);
        let copies = there.copied_names(server);
        // While a database of the follower has the name, a copy has an interim one, and a new copy is not begun.
        let free = BTreeSet::from_iter(names.iter().copied().filter(|name| there.served_id(name).is_none()));
        if copies.len() > names.len() || !free.is_subset(&copies) {
            return Some(format!("{names:?} are followed by {copies:?}"));
        }
        let is_seeded = |view: &RegionView, name: &FullName| {
            let copies = view.databases.get(name).and_then(|listed| listed.copies.as_ref());
            copies.is_none_or(|copies| copies.state == "streaming")
        };
        // Copies are seeded from the archive.
        let followed = if copies.len() == names.len() { &names } else { &free };
        let mut unseeded = followed.iter().filter(|name| !is_seeded(here, name) || !is_seeded(there, name));
        unseeded
            .next()
            .filter(|_| !self.faults.any_store_fails())
            .map(|name| format!("{name:?} is not streaming"))
    }

    fn pass_on_to(&mut self, side: RegionSide) -> anyhow::Result<()> {
        let here = self.view(side).clone();
        let there = self.view(side.other()).clone();
        let followed = BTreeSet::from_iter(here.servers.keys().filter(|server| here.follows(server)));
        self.expect_superseded_as_kept(side, &followed)?;
        for server in &followed {
            let owners = self.expected[side.other()].servers.get(*server).cloned().unwrap_or_default();
            let own = self.expected[side].servers.entry((*server).clone()).or_default();
            own.passwords.take_from(&owners.passwords);
            own.settings.take_limits_of(&owners.settings);
        }
        // A copy that has been dropped or deleted since can still be opened, by its id.
        for copy in std::mem::take(&mut self.expected[side].copies).into_values() {
            let database = self.copy_of(side, &copy.origin, copy.database);
            self.expected[side].databases.insert(copy.id, database);
        }
        for name in followed.iter().flat_map(|server| there.copied_names(server)) {
            let Some(origin) = self.expected[side.other()].served.get(name).cloned() else { continue };
            let Some(id) = here.id_of(name).filter(|_| here.served_id(name).is_none()).cloned() else {
                continue;
            };
            let earlier = self.expected[side].databases.get(&id).cloned().unwrap_or_default();
            let database = self.copy_of(side, &origin, earlier);
            self.expected[side].copies.insert(name.clone(), ExpectedCopy { id, origin, database });
        }
        let region = &mut self.expected[side];
        // A follower forgets a server whose copies have ended.
        let is_forgotten =
            |server: &String| region.followed.contains(server) && !here.servers.contains_key(server);
        region.servers.retain(|server, _| !is_forgotten(server));
        region.followed = followed.into_iter().cloned().collect();
        Ok(())
    }

    fn copy_of(&self, side: RegionSide, origin: &str, earlier: ExpectedDatabase) -> ExpectedDatabase {
        let original = &self.expected[side.other()].databases[origin];
        let mut settings = earlier.settings;
        settings.take_limits_of(&original.settings);
        ExpectedDatabase { settings, dropped_from: None, server_at_drop: None, ..original.clone() }
    }

    /// A region that was failed over no longer serves its databases with copies, and must keep their data.
    fn expect_superseded_as_kept(
        &mut self,
        side: RegionSide,
        followed: &BTreeSet<&String>,
    ) -> anyhow::Result<()> {
        let view = &self.views[side as usize];
        let region = &mut self.expected[side];
        // The former owner does not become a follower if the new owner has meanwhile run RESET geo.
        let failed_over = std::mem::take(&mut region.failed_over);
        let has_lost = |(server, _): &FullName| {
            failed_over.contains(server) || followed.contains(server) && !region.followed.contains(server)
        };
        let superseded =
            region.served.iter().filter(|(name, id)| has_lost(name) && view.served_id(name) != Some(id));
        for (name, id) in Vec::from_iter(superseded.map(|(name, id)| (name.clone(), id.clone()))) {
            let is_kept = view.dropped.iter().any(|(_, kept)| *kept == id);
            OperatorCheck::Rows.require(is_kept, || format!("{} has not kept {name:?}", side.name()))?;
            region.served.remove(&name);
        }
        Ok(())
    }
}
