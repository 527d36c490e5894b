//! Turns a restore's request into the map's command, or refuses it before anything is fetched. Pure.

use super::request::{RestoreGoal, RestoreOrigin, RestoreRequest, shown};
use super::restored_from::RestoredFrom;
use crate::{DatabaseDescription, FoundRestore};
use quorate_fleet::{Layout, Placement, SpecialNeeds};
use quorate_model::backups::{ArchiveRecord, NewRestore, RESTORED_FROM, Replacement, RestoreSpec};
use quorate_model::needs::NEEDS;
use quorate_model::objective::FACT_PREFIX;
use quorate_model::operation::may_force_recover;
use quorate_model::settings::SettingGroup;
use quorate_model::tenants::{BY_TENANT, SERVER_DATABASE};
use quorate_model::{
    BackupCommand, Command, CommandError, Database, Facts, NodeId, PartitionMap, ReplicaReport, SqlError,
    TravelPath, lookup, postgres,
};

pub struct FoundSource {
    pub restore: FoundRestore,
    pub description: DatabaseDescription,
    /// If the map has it.
    pub record: Option<ArchiveRecord>,
}

/// The cluster at the time of the request.
pub struct ClusterState<'a> {
    pub map: &'a PartitionMap,
    pub layout: Layout<'a>,
    pub reports: Vec<ReplicaReport>,
    pub now_ms: u64,
}

/// A dropped database's limits cannot be changed any more, so they are left out if they no longer fit.
pub fn prepare(
    cluster: &ClusterState<'_>,
    request: &RestoreRequest,
    source: &FoundSource,
    operator: &str,
    notices: &mut Vec<SqlError>,
) -> Result<NewRestore, SqlError> {
    let earlier_notices = notices.len();
    let restore = prepare_from(cluster, request, source, &source.description.settings, operator, notices);
    let refusal = match &restore {
        Ok(restore) => {
            let command = Command::Backup(BackupCommand::Restore(Box::new(restore.clone())));
            cluster.map.clone().apply(command).err().map(SqlError::from)
        }
        Err(error) => Some(error.clone()),
    };
    let is_of_limits =
        |error: &SqlError| [SqlError::NO_RESOURCES, SqlError::INVALID_VALUE].contains(&&*error.code);
    let Some(refusal) = refusal.filter(|error| is_of_limits(error) && !request.with_settings) else {
        return restore;
    };
    let mut settings = source.description.settings.clone();
    settings.retain(|name, _| {
        SettingGroup::Limits.settings().all(|limit| name.strip_prefix(FACT_PREFIX) != Some(limit.name))
    });
    let mut other_notices = Vec::new();
    match prepare_from(cluster, request, source, &settings, operator, &mut other_notices) {
        Ok(unlimited) if restore.as_ref().ok().is_none_or(|limited| limited.facts != unlimited.facts) => {
            notices.truncate(earlier_notices);
            notices.extend(other_notices);
            notices.push(SqlError::warning(format!(
                "{} will not have its own limits: {}",
                request.target(),
                refusal.message
            )));
            Ok(unlimited)
        }
        _ => restore,
    }
}

/// `archived_settings` count only if the source is not in the map.
fn prepare_from(
    cluster: &ClusterState<'_>,
    request: &RestoreRequest,
    source: &FoundSource,
    archived_settings: &Facts,
    operator: &str,
    notices: &mut Vec<SqlError>,
) -> Result<NewRestore, SqlError> {
    let map = cluster.map;
    let (target, replaced) = (request.target(), replaced_by(map, request)?);
    let (found, about) = (&source.restore, &source.description);
    if let Some(database) = replaced.filter(|_| request.goal == RestoreGoal::Recovery) {
        check_no_copy_is_ahead(cluster, database, source)?;
    }
    if let Some(risk) = replaced.and_then(|database| risk_of_two_writers(map, database, &cluster.reports)) {
        if !request.accepts_loss {
            return Err(SqlError::wrong_state(risk)
                .hint("Restore TO another name; or switch those nodes off, and add ACCEPT DATA LOSS."));
        }
        notices.push(SqlError::warning(risk));
    }
    let server = map.server_named(&target.server);
    if target.server != about.server.name {
        lookup::server(map, &target.server)?;
    }
    if let Some(server) = server.filter(|server| server.admin != about.server.admin) {
        let (name, theirs, ours) = (&server.name, &about.server.admin, &server.admin);
        return Err(SqlError::wrong_state(format!(
            "the data belongs to the admin login \"{theirs}\", and server \"{name}\" has \"{ours}\""
        ))
        .hint(format!(
            "Restore it TO a server with that login: CREATE SERVER other ADMIN {theirs} PASSWORD '…'."
        )));
    }
    let is_same_server =
        about.is_of_cluster(map) && server.is_some_and(|server| server.id == about.server.id);
    let mut facts = about.facts.clone();
    if target.database != about.name {
        facts.remove(BY_TENANT.0);
    }
    // What takes a database's place keeps that one's settings, wherever its data is from.
    let owner = replaced.or(map.databases.get(&about.id).filter(|_| is_same_server));
    let kept = owner.and_then(|owner| DatabaseDescription::of(map, owner));
    let former_server = about.former_server();
    let has_its_roles =
        is_same_server || server.is_none_or(|server| former_server.is_continued_by(&map.backups, server.id));
    // A server that a restore creates again in its own cluster counts as the same.
    let has_its_settings = request.with_settings || has_its_roles && about.is_of_cluster(map);
    let former = has_its_settings.then_some(archived_settings);
    facts.extend(kept.as_ref().map(|kept| &kept.settings).or(former).cloned().unwrap_or_default());
    if let Some(tier) = map.remove_missing_tier(&mut facts) {
        notices
            .push(SqlError::warning(format!("{target} will not have the tier {tier}, which does not exist")));
    }
    let as_of = found.as_of.map_or_else(|| found.end.to_string(), shown);
    let source_name = format!("{}.{}", about.server.name, about.name);
    let origin =
        RestoredFrom { database: &source_name, folder: &found.source.place.folder, as_of: &as_of }.encode();
    let mut facts =
        map.opening_facts(TravelPath::Restore, Some(&facts), [(RESTORED_FROM.to_owned(), origin)].into());
    let placement = place(cluster, request, source, &mut facts, notices)?;
    let only_if_lost = request.goal == RestoreGoal::Recovery;
    let by = format!("operator {operator}, by a restore");
    if !has_its_roles {
        let what = "the roles in the data are not those of that server: they stay the database's own";
        notices.push(SqlError::warning(format!("{what}, and the passwords of the restored time log in")));
    }
    let gets_server_settings = request.with_settings || has_its_settings && server.is_none();
    if !gets_server_settings
        && map.policy_over(Some(&facts), server.map(|server| server.id)).address.is_none()
    {
        notices
            .push(SqlError::notice(format!("{target} will have no backups until an archive is set for it")));
    }
    let order = RestoreSpec {
        source: found.source.place.clone(),
        branch: found.branch.clone(),
        end: found.end,
        is_same_server: has_its_roles,
        replaces: replaced.map(|database| Replacement { database: database.id, only_if_lost, by }),
    };
    Ok(NewRestore {
        server: target.server.clone(),
        name: target.database.clone(),
        former_server: server.is_none().then_some(former_server),
        placement,
        facts,
        options: kept.map_or(about.options, |kept| kept.options),
        order,
        now_ms: cluster.now_ms,
    })
}

/// Also checks that the name can be had.
pub(super) fn replaced_by<'m>(
    map: &'m PartitionMap,
    request: &RestoreRequest,
) -> Result<Option<&'m Database>, SqlError> {
    let (name, target) = (&request.name, request.target());
    if (name.database == SERVER_DATABASE) != (target.database == SERVER_DATABASE) {
        return Err(SqlError::not_supported(format!(
            "only a database \"{SERVER_DATABASE}\" can be restored as one, and only as one"
        ))
        .hint("Restore it IN PLACE, or TO that of another server with the same admin login."));
    }
    let holder = map.database_named(&target.server, &target.database);
    match (&request.goal, holder) {
        (RestoreGoal::InPlace, _) => lookup::database(map, target).map(Some),
        (RestoreGoal::Recovery, _) => {
            let database = lookup::database(map, target)?;
            let refusal =
                |why| SqlError::from(CommandError::WrongPhase(format!("database \"{target}\": {why}")));
            may_force_recover(database, true).map_err(refusal).map(|()| Some(database))
        }
        (_, None) => Ok(None),
        (goal, Some(holder)) => {
            let error = SqlError::from(CommandError::database_exists(target));
            let is_unnamed = *goal == RestoreGoal::Unnamed || !matches!(request.origin, RestoreOrigin::Named);
            Err(match holder.operation.filter(|_| holder.is_dropping()) {
                Some(dropping) => {
                    error.hint(format!("It is being dropped. WAIT OPERATION {dropping}, and try again."))
                }
                None if is_unnamed => error
                    .hint("Give the result another name with TO, or replace that database with IN PLACE."),
                None => error.hint("Choose another name."),
            })
        }
    }
}

/// If enough replicas to commit do not answer, they may be cut off together, and would not learn of the exchange.
fn risk_of_two_writers(map: &PartitionMap, database: &Database, reports: &[ReplicaReport]) -> Option<String> {
    let silent = database
        .members()
        .into_iter()
        .filter(|member| reports.iter().all(|report| report.replica != *member));
    let nodes =
        Vec::from_iter(silent.filter_map(|member| database.node_of(member)).map(|node| map.name_of(node)));
    (nodes.len() > database.current.k as usize).then(|| {
        format!(
            "{} do not answer, and may go on committing to the former {}; such commits would be lost",
            nodes.join(" and "),
            map.full_name(database)
        )
    })
}

/// Whoever has a copy with later commits loses less by an ordinary forced recovery.
fn check_no_copy_is_ahead(
    cluster: &ClusterState<'_>,
    database: &Database,
    source: &FoundSource,
) -> Result<(), SqlError> {
    let ClusterState { map, reports, .. } = cluster;
    let mut usable =
        reports.iter().filter(|report| database.members().contains(&report.replica) && report.is_healthy());
    let Some(ahead) = usable.find(|report| report.flush_lsn > source.restore.end) else { return Ok(()) };
    let (name, node) = (map.full_name(database), map.name_of(ahead.node));
    let message = format!(
        "{} on {node} reaches {}, and the archive only {}",
        ahead.replica, ahead.flush_lsn, source.restore.end
    );
    Err(SqlError::wrong_state( message).hint(format!(
        "FORCE RECOVER DATABASE {name} ACCEPT DATA LOSS loses less. To use the archive anyway: RESTORE DATABASE {name} IN PLACE."
    )))
}

fn place(
    cluster: &ClusterState<'_>,
    request: &RestoreRequest,
    source: &FoundSource,
    facts: &mut Facts,
    notices: &mut Vec<SqlError>,
) -> Result<Vec<NodeId>, SqlError> {
    let (found, name) = (&source.restore, request.target());
    let objective = facts
        .iter()
        .filter_map(|(name, value)| Some((name.strip_prefix(FACT_PREFIX)?.to_owned(), value.clone())));
    let needs = facts.get(NEEDS).into_iter().flat_map(|all| all.split(',')).map(str::to_owned).collect();
    let bytes = found.base_bytes + found.end.since(found.plan.log.start);
    let special = SpecialNeeds { needs, template: None, major: Some(found.major), restored_bytes: bytes };
    let placed = cluster.layout.place_database(name, &objective.collect(), &special)?;
    notices.extend(placed.lack_of_copies());
    let Placement { nodes, facts: first, warnings } = placed;
    notices.extend(warnings.iter().map(SqlError::from));
    // The indexes are sorted by the source's libraries, so its facts stay.
    let major = found.major;
    let differs = first.iter().any(|(name, value)| facts.get(name).is_some_and(|known| known != value));
    if differs && postgres::major_in(facts) == Some(major) {
        let here = cluster.map.node_collations(nodes[0], major).unwrap_or_default();
        let remedy = format!(
            "REINDEX those that use such a collation, and run ALTER DATABASE {name} REFRESH COLLATION VERSION"
        );
        notices.push(SqlError::warning(format!(
            "the indexes were not sorted by these nodes' libraries ({here}); {remedy}"
        )));
    }
    *facts = first.into_iter().chain(std::mem::take(facts)).collect();
    Ok(nodes)
}
