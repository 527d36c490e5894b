//! Gives the cluster a login at an import's source, so that it looks after the source while no command does.

use super::ImportSource;
use crate::cli::migrate::login::ServerLogin;
use crate::cli::migrate::plan::PlannedDatabase;
use crate::cli::migrate::session::DriverSession;
use crate::cli::migrate::target::explain_older_node;
use crate::cli::output::say;
use crate::failure::{has_sqlstate, hinted, reason};
use anyhow::Context;
use quorate_admin::language::quote;
use quorate_proxy::sql::quote::literal;
use tokio_postgres::error::SqlState;

/// The role's name is derived from this, which no database can be called.
const WATCHER: &str = "//watch";
/// The source must notice that the command's machine has died, because the command's lock keeps the job from acting.
const KEEPALIVES: &str = "SET tcp_keepalives_idle = 10; SET tcp_keepalives_interval = 5; \
    SET tcp_keepalives_count = 4; SET tcp_user_timeout = 30000";

/// Whether the cluster cannot watch the source, as when a node has the previous release.
fn cannot_watch(error: &anyhow::Error) -> bool {
    has_sqlstate(error, &SqlState::SYNTAX_ERROR)
        || has_sqlstate(error, &SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE)
}

fn warn(why: &str) {
    say(&format!(
        "warning: the nodes cannot watch the source, so it stays closed if a cutover's command is killed: {why}"
    ));
}

/// Begins the job anew, and waits for its first look at the source. An upgrade is a job itself, and needs none.
pub async fn begin_supervision(
    origin: &ImportSource<'_>,
    control: &DriverSession,
    for_nodes: &ServerLogin,
    databases: &[&PlannedDatabase],
) -> anyhow::Result<()> {
    if origin.upgraded.is_some() || databases.is_empty() {
        return Ok(());
    }
    control.run(KEEPALIVES).await?;
    let login = match login_for_nodes(origin, control, for_nodes).await {
        Ok(login) => login,
        Err(error) => {
            warn(&format!("{error:#}"));
            return Ok(());
        }
    };
    let copies = Vec::from_iter(databases.iter().map(|database| quote::name(&database.name))).join(", ");
    let statement = format!(
        "WATCH IMPORTS OF {} ({copies}) FROM {} LOGIN {}",
        origin.server.quoted(),
        quote::text(&origin.identity().await?),
        quote::text(&login.url())
    );
    match origin.server.ask(&statement).await {
        Err(error) if cannot_watch(&error) => {
            warn(&reason(&explain_older_node(error, "that")));
            origin.drop_role(control, WATCHER).await
        }
        outcome => outcome.map(drop),
    }
}

/// Ends the job and drops its role, unless another import from this source is under way.
pub async fn end_supervision(origin: &ImportSource<'_>, control: &DriverSession) -> anyhow::Result<()> {
    if origin.upgraded.is_some() {
        return Ok(());
    }
    let identity = quote::text(&origin.identity().await?);
    let statement = format!("UNWATCH IMPORTS OF {} FROM {identity}", origin.server.quoted());
    let is_watched = match origin.server.ask(&statement).await {
        Ok(rows) => rows.iter().flat_map(|row| &row.0).any(|(_, is_watched)| *is_watched == true),
        Err(error) if cannot_watch(&error) => false,
        Err(error) => return Err(error),
    };
    if is_watched { Ok(()) } else { origin.drop_role(control, WATCHER).await }
}

/// A role of the import's own, or else the operator's login. Either password stays in the nodes' memory.
async fn login_for_nodes(
    origin: &ImportSource<'_>,
    control: &DriverSession,
    for_nodes: &ServerLogin,
) -> anyhow::Result<ServerLogin> {
    let own = origin.login.settings()?;
    let typed_user = own.get("user").unwrap_or_default();
    // An advisory lock belongs to one database.
    let login =
        for_nodes.to(own.get("dbname").context("the source has no database")?).with("connect_timeout", "10");
    let (role, password) = (origin.name_for(WATCHER), quorate_config::hex(rand::random::<[u8; 16]>()));
    if let Err(error) = make_role(origin, &role, &password).await {
        origin.drop_role(control, WATCHER).await?;
        let password = origin.login.password().map(str::to_owned).or(std::env::var("PGPASSWORD").ok());
        let password =
            password.ok_or_else(|| hinted(reason(&error), "give this login's password in PGPASSWORD"))?;
        say(&format!(
            "warning: the nodes hold this login's password in memory, since it cannot make a role for them: {}",
            reason(&error)
        ));
        return Ok(login.with("user", typed_user).with("password", &password));
    }
    // As in app@acme, where the source is Quorate.
    let session_user: String = control.row("SELECT to_jsonb(session_user)").await?;
    let suffix = typed_user.strip_prefix(&session_user).unwrap_or_default();
    Ok(login.with("user", &format!("{role}{suffix}")).with("password", &password))
}

/// The role may open the imported databases, and drop their slots.
async fn make_role(origin: &ImportSource<'_>, role: &str, password: &str) -> anyhow::Result<()> {
    let session = DriverSession::open(origin.login).await?;
    let exists: bool = session.row(&format!("SELECT to_jsonb(to_regrole('{role}') IS NOT NULL)")).await?;
    let verifier = quorate_proxy::scram::verifier(password);
    let statement = match exists {
        true => format!("ALTER ROLE {role} PASSWORD '{verifier}'"),
        false => format!("CREATE ROLE {role} LOGIN REPLICATION PASSWORD '{verifier}'"),
    };
    session.run(&statement).await?;
    let sources = Vec::from_iter(origin.imports().await?.values().map(|name| literal(name))).join(", ");
    let imported = format!("datname = ANY (ARRAY[{sources}]::name[])");
    let memberships = format!(
        "SELECT format('GRANT %I TO {role}%s', rolname, CASE WHEN rolsuper \
             AND current_setting('server_version_num')::int >= 160000 THEN ' WITH SET FALSE' END) \
         FROM pg_roles WHERE NOT pg_has_role('{role}', oid, 'USAGE') \
         AND (rolname = 'pg_signal_backend' OR oid IN (SELECT datdba FROM pg_database WHERE {imported}))"
    );
    session.run_generated(&memberships).await?;
    let superusers = format!(
        "SELECT to_jsonb(rolname) FROM pg_roles WHERE rolsuper AND pg_has_role('{role}', oid, 'MEMBER')"
    );
    if let Some(owner) = session.rows::<String>(&superusers).await?.first() {
        say(&format!(
            "warning: the superuser {owner} owns an imported database, so the role {role}, by which the nodes watch \
             the source, is its member until the import ends. Only the nodes' memory holds that role's password"
        ));
    }
    let connections = format!(
        "SELECT format('GRANT CONNECT ON DATABASE %I TO {role}', datname) FROM pg_database \
         WHERE (datname = current_database() OR {imported}) AND NOT has_database_privilege('{role}', oid, 'CONNECT')"
    );
    session.run_generated(&connections).await?;
    session.close().await;
    Ok(())
}
