//! `SHOW FLEET`, and the part of `ALTER CLUSTER` that changes its settings.

use super::{StatementSpec, option};
use crate::language::cursor::TokenCursor;
use crate::permission::Permission;
use crate::result::{Column, ResultRow, StatementResult, text};
use crate::statement::{AdminStatement, StatementContext};
use quorate_fleet::{BALANCE_MODE, FleetSetting, FleetSettings};
use quorate_model::{Command, SqlError};
use std::sync::Arc;

pub const SHOW: StatementSpec = StatementSpec {
    words: &["SHOW", "FLEET"],
    permission: Permission::VIEWER,
    syntax: "SHOW FLEET",
    help: "lists the thresholds and budgets of placement and balancing, which ALTER CLUSTER changes",
    example: "SHOW FLEET",
    parse: |_| Ok(Arc::new(ShowFleet)),
};

const COLUMNS: &[Column] = &[
    text("setting", "The setting's name."),
    text("value", "The value in force."),
    text("default", "What `RESET` returns to."),
    text("meaning", "What it decides."),
];

pub fn names() -> impl Iterator<Item = &'static str> {
    [BALANCE_MODE].into_iter().chain(FleetSetting::ALL.map(FleetSetting::name))
}

/// `None` if no setting of the fleet follows.
pub fn parse_change(
    cursor: &mut TokenCursor<'_>,
    reset: bool,
) -> Result<Option<Arc<dyn AdminStatement>>, SqlError> {
    let Some(name) = names().find(|name| cursor.accept(name)) else { return Ok(None) };
    let value = match FleetSetting::ALL.into_iter().find(|setting| setting.name() == name) {
        _ if reset => String::new(),
        None => option::named(cursor, name, "'automatic' or 'manual'", |text| {
            let mode = text.trim().to_lowercase();
            ["automatic", "manual"].contains(&mode.as_str()).then_some(mode)
        })?,
        Some(setting) => option::value(cursor, "a whole number in that range", |text| {
            let range = setting.range();
            let value = text.trim().parse::<u32>().ok().filter(|value| range.contains(value));
            let refusal = || format!("{name} must be between {} and {}", range.start(), range.end());
            value.map(|value| value.to_string()).ok_or_else(refusal)
        })?,
    };
    Ok(Some(Arc::new(AlterFleet { name, value })))
}

#[derive(Debug)]
struct AlterFleet {
    name: &'static str,
    /// Empty for the default.
    value: String,
}

#[async_trait::async_trait]
impl AdminStatement for AlterFleet {
    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let (map, AlterFleet { name, value }) = (session.fresh_map().await, self);
        let command = Command::SetClusterSettings([((*name).to_owned(), value.clone())].into());
        session.propose(command).await?;
        if *name == BALANCE_MODE && value != "automatic" && !map.fleet.plan.is_empty() {
            session.notice("the pending plan goes on; CANCEL REBALANCE drops it".to_owned()).await;
        }
        Ok(StatementResult::Done("ALTER CLUSTER"))
    }
}

#[derive(Debug)]
struct ShowFleet;

#[async_trait::async_trait]
impl AdminStatement for ShowFleet {
    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let settings = FleetSettings::of(session.fresh_map().await.as_ref());
        let mode = if settings.is_automatic { "automatic" } else { "manual" };
        let first =
            [BALANCE_MODE, mode, "manual", "whether load is evened out without REBALANCE"].map(Into::into);
        let row = |setting: FleetSetting| -> ResultRow {
            let (value, default) = (settings[setting].to_string(), setting.default_value().to_string());
            vec![setting.name().into(), value.into(), default.into(), setting.meaning().into()]
        };
        let rows = [first.into()].into_iter().chain(FleetSetting::ALL.map(row)).collect();
        Ok(StatementResult::Rows { tag: "SHOW", columns: COLUMNS, rows })
    }
}
