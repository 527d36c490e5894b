//! The steps that concern both regions: copies, drills, switches and forced failovers.

use super::region::{Expectation, LEADER, PureRegion};
use super::statements::copies_off;
use super::{OperatorCheck, OperatorFailure, PurePair, StepResult, refusal, refuse_unless};
use crate::steps::OperatorStep;
use quorate_model::backups::settings::NONE;
use quorate_model::imports::IMPORT_LIKE;
use quorate_model::regions::news::{ForcedCopy, GeoCommand};
use quorate_model::regions::servers::IS_DRILL;
use quorate_model::settings::{ARCHIVE, TIER};
use quorate_model::{Command, Configuration, Database, ServerId, SettingOwner, TravelPath};
use std::collections::{BTreeMap, BTreeSet};

impl PurePair {
    pub(super) fn reconnect(&mut self) -> Result<(), OperatorFailure> {
        self.link.is_cut = false;
        self.link.delays_wal = false;
        for region in self.regions.iter_mut().filter(|region| region.is_lost) {
            region.is_lost = false;
            region.apply(Command::Geo(GeoCommand::AfterOutage { now_ms: region.now_ms }))?;
        }
        Ok(())
    }

    pub(super) fn start_copies(&mut self, side: usize, step: &OperatorStep) -> StepResult {
        refuse_unless(self.is_connected(), "the other region does not answer")?;
        let (here, there) = self.both(side);
        refuse_unless(there.map.server_named(&step.server).is_none(), "the other region has that server")?;
        refuse_unless(there.has_tiers_of(here, here.server(step)?.id), "the other region lacks a tier")?;
        let region = Some(there.name.to_owned());
        here.run(
            step,
            Command::Geo(GeoCommand::Set { server: step.server.clone(), region, now_ms: here.now_ms }),
        )
    }

    /// Once the check has passed, the switch must work.
    pub(super) fn switch(&mut self, side: usize, step: &OperatorStep) -> StepResult {
        refuse_unless(self.is_connected(), "the other region does not answer")?;
        let (here, there) = self.both(side);
        let server = here.server(step)?.id;
        let now_ms = here.now_ms;
        let has_copy = |database: &Database| {
            let mut copies = there.map.databases.values();
            copies.any(|copy| {
                there.map.geo_id(copy) == here.map.geo_id(database) && there.has_all_wal(copy, here)
            })
        };
        refuse_unless(here.map.geo_databases(server).all(has_copy), "a copy is missing or behind")?;
        refuse_unless(there.has_tiers_of(here, server), "the other region lacks a tier")?;
        let obstacle = there.map.obstacle_to_switch(there.server(step)?.id);
        obstacle.map_or(Ok(()), |why| Err(refusal(&format!("in the other region, {why}"))))?;
        let names = Vec::from_iter(here.map.geo_databases(server).map(|database| database.name.clone()));
        let is_upgrade = |region: &PureRegion, name: &String| {
            let database = region.map.database_named(&step.server, name);
            database.is_some_and(|of| {
                region.map.is_importing(of.id) && region.map.database_value(of.id, &IMPORT_LIKE).is_some()
            })
        };
        let upgrades = Vec::from_iter(names.iter().filter(|name| is_upgrade(here, name)));

        here.run(step, Command::Geo(GeoCommand::Drain { server, now_ms }))?;
        here.settle()?;
        OperatorCheck::SwitchWorks
            .require(here.map.handover_ends(server).is_some(), || "a database does not stop".into())?;
        here.apply(Command::Geo(GeoCommand::Offer { server, now_ms }))?;
        self.settle()?;

        let (here, there) = self.both(side);
        OperatorCheck::SwitchWorks
            .require(here.map.follows_region(server), || "the offer was declined".into())?;
        let is_served =
            |name: &String| there.map.database_named(&step.server, name).is_some_and(Database::is_in_service);
        OperatorCheck::SwitchWorks
            .require(names.iter().all(is_served), || format!("not all of {names:?} are served"))?;
        let goes_on = upgrades.iter().all(|name| is_upgrade(there, name));
        Ok(OperatorCheck::UpgradeGoesOn
            .require(goes_on, || "an upgrade can neither finish nor be aborted".into())?)
    }

    pub(super) fn force(&mut self, side: usize, step: &OperatorStep) -> StepResult {
        let here = &mut self.regions[side];
        let server = here.server(step)?.id;
        let mut copies = BTreeMap::new();
        let mut announced = BTreeSet::new();
        for copy in here.map.geo_databases(server).filter(|copy| copy.is_following()) {
            let configuration =
                Configuration::of(copy.copies()).filter(|_| here.disks.contains_key(&copy.id));
            copies.insert(copy.id, ForcedCopy { configuration, whole_until_ms: None });
            announced.insert(copy.name_at_owner().to_owned());
        }
        if here.is_current() {
            announced.extend(here.map.names_without_copy(server));
        }
        let known = here.owners_names.get(&step.server).filter(|_| here.map.follows_region(server));
        let unannounced = known.map(|known| known - &announced).unwrap_or_default();
        let renames = here.map.failover_renames(server);
        let force =
            GeoCommand::Force { server, copies: copies.clone(), coordinator: LEADER, now_ms: here.now_ms };
        here.run(step, Command::Geo(force))?;
        for rename in renames.into_iter().filter(|rename| rename.is_local) {
            here.expected.entry(rename.database).or_default().name = rename.name;
        }
        // The statement tells up to when each database has all commits.
        for (id, disk) in copies.keys().filter_map(|id| Some((*id, here.disks.get(id)?))) {
            here.expected.entry(id).or_default().rows.clone_from(&disk.rows);
        }
        Ok(OperatorCheck::LossIsAnnounced
            .require(unannounced.is_empty(), || format!("it is silent about {unannounced:?}"))?)
    }
}

impl PureRegion {
    fn has_tiers_of(&self, owner: &PureRegion, server: ServerId) -> bool {
        let map = &owner.map;
        let is_copied = |database: &&Database| map.geo(server).is_none() || map.geo_of(database).is_some();
        let users = map.databases_of(server).filter(is_copied).map(SettingOwner::Database);
        let mut tiers = users
            .chain([SettingOwner::Server(&map.servers[&server])])
            .filter_map(|user| map.own_setting(user, &TIER));
        tiers.all(|tier| self.map.tier(&tier).is_some())
    }

    pub fn drill(&mut self, step: &OperatorStep) -> StepResult {
        let source = self.database(step)?;
        let disk = self.disks.get(&source.id).filter(|_| source.is_following());
        let rows = disk.ok_or_else(|| refusal("it is no seeded copy"))?.rows.clone();
        let mut facts =
            self.map.opening_facts(TravelPath::Drill, self.map.database_facts.get(&source.id), copies_off());
        facts.extend([IS_DRILL.entry(true), (ARCHIVE.name.to_owned(), NONE.to_owned())]);
        self.create(step, &step.other, facts, Expectation { rows, is_drill: true, ..Expectation::default() })
    }
}
