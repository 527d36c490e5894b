//! `ALTER CLUSTER`: the PostgreSQL settings that are equal in all instances.

use super::{StatementSpec, backups, fleet_settings, option, tls_rule};
use crate::language::cursor::TokenCursor;
use crate::permission::Permission;
use crate::result::StatementResult;
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::backups::settings::ArchiveOwner;
use quorate_model::{ClusterSetting, SqlError};
use std::sync::Arc;

pub const SPEC: StatementSpec = StatementSpec {
    words: &["ALTER", "CLUSTER"],
    permission: Permission::ADMIN,
    syntax: "ALTER CLUSTER SET max_connections = 200, or RESET max_connections",
    help: "changes a setting of SHOW CLUSTER in every database, by restarts of standbys and a switchover, \
        or one of SHOW FLEET or SHOW ARCHIVE, or the rule `tls`; RESET returns to the value from the nodes' files, or to the default",
    example: "ALTER CLUSTER SET max_connections = 200",
    parse: |cursor| {
        let reset = cursor.accept("RESET");
        if !reset && !cursor.accept("SET") {
            return Err(cursor.unexpected(&["SET", "RESET"]));
        }
        if cursor.accept("TLS") {
            return tls_rule::parse(cursor, None, reset);
        }
        if let Some(statement) = fleet_settings::parse_change(cursor, reset)? {
            return Ok(statement);
        }
        if let Some(statement) = backups::settings::parse_change(cursor, || ArchiveOwner::Cluster, reset)? {
            return Ok(statement);
        }
        let names: Vec<&str> = ClusterSetting::ALL
            .map(ClusterSetting::name)
            .into_iter()
            .chain(fleet_settings::names())
            .chain(backups::settings::names())
            .chain(["tls"])
            .collect();
        let setting = ClusterSetting::ALL.into_iter().find(|setting| cursor.accept(setting.name()));
        let setting = setting.ok_or_else(|| cursor.unexpected(&names))?;
        let value = if reset { None } else { Some(read_value(cursor, setting)?) };
        Ok(Arc::new(AlterCluster { setting, value }))
    },
};

fn read_value(cursor: &mut TokenCursor<'_>, setting: ClusterSetting) -> Result<u32, SqlError> {
    let range = setting.range();
    option::value(cursor, "a whole number in that range", |text| {
        let value = text.parse().ok().filter(|value| range.contains(value));
        value.ok_or_else(|| {
            format!("{} must be between {} and {}", setting.name(), range.start(), range.end())
        })
    })
}

#[derive(Debug)]
struct AlterCluster {
    setting: ClusterSetting,
    value: Option<u32>,
}

#[async_trait::async_trait]
impl AdminStatement for AlterCluster {
    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        session.propose(self.setting.alter(self.value, session.context.now_ms())).await?;
        session
            .notice("the change is applied in the background; SHOW CLUSTER shows what is pending".to_owned())
            .await;
        Ok(StatementResult::Done("ALTER CLUSTER"))
    }
}
