//! `SHOW SETTINGS`, and `SHOW FLEET`, which lists a part of them.

use super::StatementSpec;
use super::alter::OwnerName;
use crate::language::setting::{shown, source, source_of};
use crate::permission::Permission;
use crate::result::ResultValue::Null;
use crate::result::{Column, ResultRow, StatementResult, text};
use crate::secrets::parameter_value;
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::parameters::ParameterValue;
use quorate_model::settings::parameter_roles::role_for_parameter;
use quorate_model::settings::{Setting, SettingGroup};
use quorate_model::{DatabaseName, SettingOwner, SqlError};
use std::sync::Arc;

pub const SETTINGS: StatementSpec = StatementSpec {
    words: &["SHOW", "SETTINGS"],
    permission: Permission::VIEWER,
    syntax: "SHOW SETTINGS [OF s | OF s.d | OF TIER t]",
    help: "lists the settings of the cluster, a server, a database or a tier, with the values in force and their source",
    example: "SHOW SETTINGS OF shop.app",
    parse: |cursor| {
        let owner = match (cursor.accept("OF") || cursor.peek().is_some())
            .then(|| cursor.server_or_database("a server, a database or TIER"))
            .transpose()?
        {
            None => OwnerName::Cluster,
            Some((server, Some(database))) => OwnerName::Database(DatabaseName { server, database }),
            Some((word, None)) if word == "tier" && cursor.peek().is_some() => {
                OwnerName::Tier(cursor.name("the name of a tier")?.to_lowercase())
            }
            Some((server, None)) => OwnerName::Server(server),
        };
        Ok(Arc::new(ShowSettings { owner, only: None }))
    },
};

pub const FLEET: StatementSpec = StatementSpec {
    words: &["SHOW", "FLEET"],
    permission: Permission::VIEWER,
    syntax: "SHOW FLEET",
    help: "lists the thresholds and budgets of placement and balancing, which ALTER CLUSTER changes",
    example: "SHOW FLEET",
    parse: |_| Ok(Arc::new(ShowSettings { owner: OwnerName::Cluster, only: Some(SettingGroup::Placement) })),
};

const COLUMNS: &[Column] = &[
    text("setting", "The setting's name."),
    text("value", "The value in force."),
    text("default", "The value if nothing sets it."),
    text("meaning", "What it decides."),
    text("source", "default, cluster, server, database, or tier and its name."),
    text("role", "The role that may set it. An operator can do so only in `CREATE DATABASE`."),
];

#[derive(Debug)]
struct ShowSettings {
    owner: OwnerName,
    only: Option<SettingGroup>,
}

impl AdminStatement for ShowSettings {
    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let map = session.fresh_map().await;
        let owner = self.owner.find(&map)?;
        let row = |setting: &Setting| -> ResultRow {
            let mut value = map.setting(owner, setting);
            // Until it is altered, the cluster has the value of the nodes' files.
            let is_initial =
                setting.group == SettingGroup::Postgres && !map.cluster_settings.contains_key(setting.name);
            value.source.take_if(|source| {
                is_initial && matches!(source, SettingOwner::Cluster) && value.text == setting.default
            });
            let (text, default) = (shown(setting, &value.text), shown(setting, setting.default));
            vec![
                setting.name.into(),
                text.into(),
                default.into(),
                setting.help.into(),
                source(value.source).into(),
                setting.role.name().into(),
            ]
        };
        let listed =
            owner.scope().settings().filter(|setting| self.only.is_none_or(|group| setting.group == group));
        let parameters = map.wanted_parameters(owner).into_iter().filter(|_| self.only.is_none());
        let of_parameter = |(name, value): (String, ParameterValue<'_>)| {
            let source = source_of(&value);
            let text = parameter_value(&name, &value.text, session.role);
            let role = role_for_parameter(&name).name();
            vec![
                name.into(),
                text.into(),
                Null,
                "A parameter of PostgreSQL.".into(),
                source.into(),
                role.into(),
            ]
        };
        let rows = listed.map(row).chain(parameters.map(of_parameter)).collect();
        Ok(StatementResult::Rows { tag: "SHOW", columns: COLUMNS, rows })
    }
}
