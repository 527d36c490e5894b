//! `SHOW PARAMETERS`, and the checks of statements that set PostgreSQL's parameters.

use super::StatementSpec;
use crate::language::setting::{source, source_of};
use crate::result::{Column, ResultRow, text};
use crate::secrets::parameter_value;
use crate::statement::StatementContext;
use quorate_model::parameters::{ParameterChanges, ParameterValue, Parameters, digest};
use quorate_model::settings::SettingScope;
use quorate_model::suggest::closest;
use quorate_model::{
    ClusterSetting, Database, OperatorRole, PartitionMap, ReplicaId, SettingOwner, SqlError,
};
use quorate_reconfig_agent::decide::rollout::{CapacityReport, CapacityReports, RolloutStep, step_of};
use quorate_reconfig_agent::instance::ParameterFault;
use std::collections::BTreeSet;

pub const SPEC: StatementSpec = show!(
    "PARAMETERS",
    VIEWER,
    COLUMNS,
    show_parameters,
    "lists the PostgreSQL parameters that were set for each database, and whether its replicas have them"
);

const COLUMNS: &[Column] = &[
    text("server", "The logical server."),
    text("database", "The database's name."),
    text("parameter", "The parameter's name."),
    text(
        "value",
        "What was set. NULL for one that was reset and still needs a restart. Only admins see that of a custom parameter.",
    ),
    text(
        "source",
        "cluster, server, database, or tier and its name; after \"memory of\" if it follows from that.",
    ),
    text("state", "applied, pending, rolled back, asleep, or failed if a replica runs with other values."),
    text("detail", "What the change is doing or waiting for, or why it failed."),
];

/// Has PostgreSQL check the names and the values. `own` are those that are set now, which can always be reset.
pub async fn check(
    session: &StatementContext,
    scope: SettingScope,
    changes: &ParameterChanges,
    own: &Parameters,
) -> Result<(), SqlError> {
    let values = Parameters::from_iter(
        changes.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?))),
    );
    let reset = changes.keys().filter(|name| !values.contains_key(*name) && !own.contains_key(*name));
    let reset = Parameters::from_iter(reset.map(|name| (name.clone(), String::new())));
    for (parameters, has_values) in
        [(&reset, false), (&values, true)].into_iter().filter(|(some, _)| !some.is_empty())
    {
        match session.context.check_parameters(parameters).await {
            Err(ParameterFault::Unknown(name, known)) => {
                let all =
                    scope.settings().map(|setting| setting.name).chain(known.iter().map(String::as_str));
                let hint = closest(&name, all).map(|near| format!("Did you mean {near}?"));
                let hint = hint.unwrap_or(
                    "SHOW SETTINGS lists the settings. PostgreSQL's options for developers cannot be set."
                        .to_owned(),
                );
                return Err(SqlError::syntax(format!(
                    "\"{name}\" is no setting, and no parameter of PostgreSQL"
                ))
                .hint(hint));
            }
            Err(ParameterFault::Invalid(why)) if has_values => {
                return Err(SqlError::invalid_value(why).hint("Nothing was changed."));
            }
            _ => {}
        }
    }
    Ok(())
}

/// The state of a change that is not applied yet, and what it does.
pub fn describe(map: &PartitionMap, step: &RolloutStep) -> (&'static str, String) {
    match step {
        RolloutStep::Failed(node, why) | RolloutStep::RollBack(node, why, _) => (
            "failed",
            format!(
                "keeps its values because of {}: {why}; ALTER takes the change back or retries it",
                map.name_of(*node)
            ),
        ),
        RolloutStep::Wait(why) => ("pending", format!("waits: {why}")),
        RolloutStep::Check(replica, _) => ("pending", format!("checks the values for {replica}")),
        RolloutStep::Restart(replica, _) => ("pending", format!("restarts {replica}")),
        RolloutStep::Switchover(_) | RolloutStep::Done => ("pending", "switches over".to_owned()),
    }
}

async fn show_parameters(session: &StatementContext) -> Result<Vec<ResultRow>, SqlError> {
    let map = session.fresh_map().await;
    let reports = session.context.capacities().await;
    Ok(map.databases.values().flat_map(|database| rows(&map, database, &reports, session.role)).collect())
}

fn rows(
    map: &PartitionMap,
    database: &Database,
    reports: &CapacityReports,
    reader: OperatorRole,
) -> Vec<ResultRow> {
    if database.is_asleep() {
        let (server, wanted) =
            (map.servers.get(&database.server), map.wanted_parameters(SettingOwner::Database(database)));
        let row = |(name, value): (String, ParameterValue<'_>)| {
            vec![
                server.map(|server| server.name.as_str()).into(),
                database.name.as_str().into(),
                name.as_str().into(),
                parameter_value(&name, &value.text, reader).into(),
                source_of(&value).into(),
                "asleep".into(),
                "in force from its next wake".into(),
            ]
        };
        return wanted.into_iter().map(row).collect();
    }
    let Some((goal, step)) = step_of(map, database, reports) else { return Vec::new() };
    let (owner, loaded) = (SettingOwner::Database(database), digest(&map.parameters(database)));
    let (wanted, rollbacks) = (map.wanted_parameters(owner), map.rollbacks(database));
    let row = |name: &str, value: Option<String>, source: String, has: &dyn Fn(&CapacityReport) -> bool| {
        let is_applied =
            |id: ReplicaId| reports.get(&id).is_some_and(|copy| copy.report.run.is_responsive() && has(copy));
        let (state, detail) = match (rollbacks.get(name), describe(map, &step)) {
            (Some(rollback), _) => ("rolled back", Some(rollback.reason.clone())),
            _ if database.copies().all(is_applied) => (
                "applied",
                name.contains('.')
                    .then(|| "not checked: its extension logs a value that it refuses".to_owned()),
            ),
            (None, (state, detail)) => (state, Some(detail)),
        };
        let server = map.servers.get(&database.server).map(|server| server.name.as_str());
        vec![
            server.into(),
            database.name.as_str().into(),
            name.into(),
            value.into(),
            source.into(),
            state.into(),
            detail.into(),
        ]
    };
    let pending = database
        .copies()
        .filter_map(|id| reports.get(&id))
        .flat_map(|copy| copy.report.details.parameters.pending.keys());
    let mut rows = Vec::new();
    for name in BTreeSet::from_iter(wanted.keys().chain(rollbacks.keys()).chain(pending)) {
        let has = |copy: &CapacityReport| {
            let parameters = &copy.report.details.parameters;
            parameters.digest == loaded && !parameters.pending.contains_key(name)
        };
        let value = wanted.get(name);
        rows.push(row(
            name,
            value.map(|value| parameter_value(name, &value.text, reader)),
            value.map_or(source(None), source_of),
            &has,
        ));
    }
    for setting in ClusterSetting::ALL {
        let has = |copy: &CapacityReport| copy.running[setting] == goal.values[setting];
        let from = map.setting(owner, setting.setting()).source;
        let is_set =
            !matches!(from, None | Some(SettingOwner::Cluster)) || map.altered_value(setting).is_some();
        if is_set || !database.copies().filter_map(|id| reports.get(&id)).all(has) {
            rows.push(row(setting.name(), Some(goal.values[setting].to_string()), source(from), &has));
        }
    }
    rows
}
