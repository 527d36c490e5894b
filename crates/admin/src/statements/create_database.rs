//! `CREATE DATABASE`: records the database and its placement. The coordinator builds the replicas.

use super::alter::{check_combinable, check_features, stored};
use super::{StatementSpec, objective};
use crate::language::setting::{SettingChanges, read_changes};
use crate::permission::Permission;
use crate::result::{Column, StatementResult};
use crate::statement::{AdminStatement, OPERATION_COLUMNS, StatementContext};
use quorate_fleet::{Layout, Placement, SpecialNeeds};
use quorate_model::objective::as_facts;
use quorate_model::parameters::ParameterChanges;
use quorate_model::settings::SettingScope;
use quorate_model::tenants::{IS_NEW, SERVER_DATABASE};
use quorate_model::{Command, DatabaseName, SqlError, TenantCommand, lookup};
use std::sync::Arc;

pub const SPEC: StatementSpec = StatementSpec {
    words: &["CREATE", "DATABASE"],
    permission: Permission::OPERATOR,
    syntax: "CREATE DATABASE s.d [MAJOR 18] [SET (tier = 'basic', name = value, …)] [KEY 'k']",
    help: "creates a database with three replicas in different fault domains, on nodes with room for its objective. Each \
        setting takes the role that SHOW SETTINGS names",
    example: "CREATE DATABASE shop.app KEY 'deploy-42'",
    parse: |cursor| {
        let name = cursor.database()?;
        let major = cursor.accept("MAJOR").then(|| super::offers::read_major(cursor)).transpose()?;
        let (settings, parameters) = if cursor.accept("SET") {
            read_changes(cursor, SettingScope::Database, false)?
        } else {
            Default::default()
        };
        check_combinable(SettingScope::Database, &settings)?;
        Ok(Arc::new(CreateDatabase { name, major, settings, parameters, key: cursor.key()? }))
    },
};

#[derive(Debug)]
struct CreateDatabase {
    name: DatabaseName,
    major: Option<u32>,
    settings: SettingChanges,
    parameters: ParameterChanges,
    key: Option<String>,
}

impl AdminStatement for CreateDatabase {
    fn columns(&self) -> &'static [Column] {
        OPERATION_COLUMNS
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let (map, values) = (session.fresh_map().await, stored(&self.settings, &self.parameters));
        super::parameters::check(session, SettingScope::Database, &self.parameters, &Default::default())
            .await?;
        check_features(&map, &self.settings)?;
        let seen = crate::fleet::observe(session.context.as_ref(), &map).await;
        let turn = session.context.placement_turn().await;
        let map = session.context.map();
        let placed = if lookup::is_repeated(&map, self.key.as_ref()) {
            Placement::default()
        } else {
            lookup::server(&map, &self.name.server)?;
            let special = SpecialNeeds { major: self.major, ..SpecialNeeds::default() };
            Layout::of(&map, &seen).place_database(&self.name, &values, &special)?
        };
        placed.check_queue(&map)?;
        if let Some(warning) = placed.lack_of_copies() {
            session.send_notice(warning).await;
        }
        let Placement { nodes: placement, mut facts, warnings } = placed;
        session.warn_of(warnings).await;
        facts.extend(as_facts(&values));
        let (server, name) = (self.name.server.clone(), self.name.database.clone());
        let now_ms = session.context.now_ms();
        facts.extend([IS_NEW.entry(true)]);
        let command = match name == SERVER_DATABASE {
            true => Command::Tenant(TenantCommand::Create { server, name, placement, now_ms, facts }),
            false => Command::CreateDatabaseWithFacts { server, name, placement, now_ms, facts },
        };
        let applied = session.propose_once(self.key.as_ref(), command).await?;
        session.catch_up().await;
        drop(turn);
        let map = session.context.map();
        objective::warn_of_gaps(
            session,
            &map,
            &Vec::from_iter(map.database_named(&self.name.server, &self.name.database)),
        )
        .await;
        session.operation_started("CREATE DATABASE", applied).await
    }
}
