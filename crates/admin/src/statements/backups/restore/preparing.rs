//! Turns a restore's request into the map's command, or refuses it before anything is fetched.

use super::finding::{self, FoundSource};
use super::syntax::{RestoreGoal, RestoreOrigin, RestoreRequest};
use crate::statement::StatementContext;
use crate::statements::backups::point::shown;
use crate::statements::backups::source;
use crate::statements::create_database::CreateDatabase;
use crate::statements::lookup;
use quorate_fleet::SpecialNeeds;
use quorate_model::backups::{NewRestore, RESTORED_FROM, Replacement, RestoreOrder};
use quorate_model::disk::Size;
use quorate_model::needs::NEEDS;
use quorate_model::objective::FACT_PREFIX;
use quorate_model::operation::may_force_recover;
use quorate_model::tenants::{BY_TENANT, IS_NEW, SERVER_DATABASE};
use quorate_model::{CommandError, Database, Facts, NodeId, PartitionMap, SqlError, postgres};

pub struct PreparedRestore {
    pub command: NewRestore,
    pub source: FoundSource,
}

pub async fn prepare(
    session: &StatementContext,
    request: &RestoreRequest,
) -> Result<PreparedRestore, SqlError> {
    let (map, backups) = source::current(session).await?;
    let (target, replaced) = (request.target(), replaced_by(&map, request)?);
    let source = finding::find(session, (&map, &backups), request).await?;
    let (found, about) = (&source.restore, &source.description);
    if let Some(database) = replaced.filter(|_| request.goal == RestoreGoal::Recovery) {
        check_no_copy_is_ahead(session, &map, database, &source).await?;
    }
    let server = map.server_named(&target.server);
    if target.server != about.server.name {
        lookup::server(&map, &target.server)?;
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
        about.is_of_cluster(&map) && server.is_some_and(|server| server.id == about.server.id);
    let mut facts = about.facts.clone();
    if target.database != about.name {
        facts.remove(BY_TENANT);
    }
    // What takes a database's place keeps that one's settings, wherever its data is from.
    let owner = replaced.or(map.databases.get(&about.id).filter(|_| is_same_server));
    let kept = owner.and_then(|owner| quorate_backup::DatabaseDescription::of(&map, owner));
    let settings = kept.as_ref().map(|kept| kept.settings.clone());
    // A tier of a dropped database may be gone.
    let former = || {
        about
            .settings
            .clone()
            .into_iter()
            .filter(|(name, _)| is_same_server && !name.starts_with(FACT_PREFIX))
            .collect()
    };
    facts.extend(settings.unwrap_or_else(former));
    let as_of = found.as_of.map_or_else(|| found.end.to_string(), shown);
    let origin =
        format!("{}.{} ({}) as of {as_of}", about.server.name, about.name, found.source.place.folder);
    facts.extend(
        [(IS_NEW, "yes".to_owned()), (RESTORED_FROM, origin)].map(|(name, value)| (name.to_owned(), value)),
    );
    let placement = place(session, &map, request, &source, &mut facts).await?;
    let only_if_lost = request.goal == RestoreGoal::Recovery;
    let by = format!("operator {}, by a restore", session.user);
    let former_server = about.former_server();
    let has_its_roles =
        is_same_server || server.is_none_or(|server| former_server.is_continued_by(&map.backups, server.id));
    if !has_its_roles {
        let what = "the roles in the data are not those of that server: they stay the database's own";
        session.warn(format!("{what}, and the passwords of the restored time log in")).await;
    }
    if map.policy_over(Some(&facts), server.map(|server| server.id)).address.is_none() {
        session.notice(format!("{target} will have no backups until an archive is set for it")).await;
    }
    let order = RestoreOrder {
        source: found.source.place.clone(),
        branch: found.branch.clone(),
        end: found.end,
        is_same_server: has_its_roles,
        replaces: replaced.map(|database| Replacement { database: database.id, only_if_lost, by }),
    };
    let command = NewRestore {
        server: target.server.clone(),
        name: target.database.clone(),
        former_server: server.is_none().then_some(former_server),
        placement,
        facts,
        options: kept.map_or(about.options, |kept| kept.options),
        order,
        now_ms: session.context.now_ms(),
    };
    Ok(PreparedRestore { command, source })
}

/// Also checks that the name can be had.
fn replaced_by<'m>(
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
            let error = SqlError::from(CommandError::AlreadyExists(format!("database \"{target}\"")));
            let is_unnamed = *goal == RestoreGoal::Unnamed || !matches!(request.origin, RestoreOrigin::Named);
            Err(match holder.operation.filter(|_| holder.phase == quorate_model::Phase::Dropping) {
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

/// Whoever has a copy with later commits loses less by an ordinary forced recovery.
async fn check_no_copy_is_ahead(
    session: &StatementContext,
    map: &PartitionMap,
    database: &Database,
    source: &FoundSource,
) -> Result<(), SqlError> {
    let reports = session.context.reports().await;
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

async fn place(
    session: &StatementContext,
    map: &PartitionMap,
    request: &RestoreRequest,
    source: &FoundSource,
    facts: &mut Facts,
) -> Result<Vec<NodeId>, SqlError> {
    let (found, name) = (&source.restore, request.target().clone());
    let objective = facts
        .iter()
        .filter_map(|(name, value)| Some((name.strip_prefix(FACT_PREFIX)?.to_owned(), value.clone())));
    let statement = CreateDatabase { name, objective: objective.collect(), key: None };
    let needs = facts.get(NEEDS).into_iter().flat_map(|all| all.split(',')).map(str::to_owned).collect();
    let bytes = found.base_bytes + found.end.since(found.plan.log.start);
    let special = SpecialNeeds { needs, template: None, restored: Some((found.major, bytes)) };
    let (nodes, first) = statement.place(session, map, &special).await.map_err(|error| match &*error.code {
        SqlError::NOT_SUPPORTED => {
            let (major, size) = (found.major, Size(bytes));
            SqlError::no_resources( format!("{} needs three nodes in different fault domains, each with PostgreSQL {major} and room for {size}", statement.name))
                .hint("SHOW NODES lists their majors and disks. The limit of a disk is disk_limit_percent.")
        }
        _ => error,
    })?;
    // The indexes are sorted by the source's libraries, so its facts stay.
    let (first, major) = (first.unwrap_or_default(), found.major);
    let differs = first.iter().any(|(name, value)| facts.get(name).is_some_and(|known| known != value));
    if differs && postgres::major_in(facts) == Some(major) {
        let here = map.node_collations(nodes[0], major).unwrap_or_default();
        let remedy = format!(
            "REINDEX those that use such a collation, and run ALTER DATABASE {} REFRESH COLLATION VERSION",
            statement.name
        );
        session
            .warn(format!("the indexes were not sorted by these nodes' libraries ({here}); {remedy}"))
            .await;
    }
    *facts = first.into_iter().chain(std::mem::take(facts)).collect();
    Ok(nodes)
}
