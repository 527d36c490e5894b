//! What must hold after each step.

use super::region::{Expectation, PureRegion};
use super::{OperatorCheck, OperatorFailure, PurePair};
use quorate_model::violations::ViolationKind;
use quorate_model::{Database, SettingOwner};

impl PurePair {
    pub(super) fn check(&self) -> Result<(), OperatorFailure> {
        self.regions.iter().filter(|region| !region.is_lost).try_for_each(PureRegion::check)?;
        if !self.is_connected() {
            return Ok(());
        }
        let [east, west] = &self.regions;
        for (server, geo) in east.map.geo_servers() {
            let Some((other, _)) = west.map.geo_server_keyed(east.name, &geo.key) else { continue };
            let [in_east, in_west] = [east.map.violations_of(server.id), west.map.violations_of(other.id)];
            for database in east.serving().filter(|database| database.server == server.id) {
                let name = &database.name;
                let has_rival = west.serving().any(|rival| rival.server == other.id && rival.name == *name);
                let is_reported = [&in_east, &in_west].into_iter().all(|violations| {
                    let mut own =
                        violations.iter().filter(|violation| violation.database.as_ref() == Some(name));
                    own.any(|violation| matches!(violation.kind, ViolationKind::NameInBothRegions { .. }))
                });
                let is_excused =
                    is_reported && self.raced_names.contains(&(server.name.clone(), name.clone()));
                OperatorCheck::OneWriter
                    .require(!has_rival || is_excused, || format!("{}.{name} has two", server.name))?;
            }
            let agrees = !east.is_current() || in_east.is_empty() == in_west.is_empty();
            OperatorCheck::ViolationShowsInBoth
                .require(agrees, || format!("east has {in_east:?}, and west {in_west:?}"))?;
        }
        Ok(())
    }
}

impl PureRegion {
    fn check(&self) -> Result<(), OperatorFailure> {
        for server in self.map.servers.values() {
            let expected = &self.expected_servers[&server.name];
            self.check_settings(SettingOwner::Server(server), &server.name, expected)?;
            self.check_password(&server.name, &server.verifier, expected)?;
        }
        self.serving().try_for_each(|database| self.check_database(database))
    }

    fn check_database(&self, database: &Database) -> Result<(), OperatorFailure> {
        let name = self.map.full_name(database);
        let expected = &self.expected[&database.id];
        let disk = &self.disks[&database.id];
        let says = |text: String| format!("in {}, {name} {text}", self.name);
        OperatorCheck::Name
            .require(database.name == expected.name, || says(format!("must be called {}", expected.name)))?;
        OperatorCheck::Rows.require(disk.rows.is_superset(&expected.rows), || {
            says(format!("lacks {:?}", &expected.rows - &disk.rows))
        })?;
        self.check_settings(SettingOwner::Database(database), &name, expected)?;
        // The map checks the logins of a database that sleeps.
        if database.is_asleep() {
            return Ok(());
        }
        self.check_password(
            &name,
            &disk.password,
            &self.expected_servers[&self.map.servers[&database.server].name],
        )
    }

    fn check_password(&self, name: &str, found: &str, server: &Expectation) -> Result<(), OperatorFailure> {
        let wanted = &server.password;
        OperatorCheck::Password
            .require(found == wanted, || format!("in {}, {name} takes {found} and not {wanted}", self.name))
    }

    fn check_settings(
        &self,
        owner: SettingOwner<'_>,
        name: &str,
        expected: &Expectation,
    ) -> Result<(), OperatorFailure> {
        expected.settings().into_iter().try_for_each(|(setting, wanted)| {
            let found = self.map.own_setting(owner, setting);
            let detail =
                || format!("in {}, {name} has {} = {found:?} and not {wanted:?}", self.name, setting.name);
            OperatorCheck::Settings.require(found == *wanted, detail)
        })
    }
}
