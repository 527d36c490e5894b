//! Reads what a source holds.

use super::contents::{DumpContents, ObjectId};
use super::extension_tables::{self, ExtensionTable};
use super::login::ServerLogin;
use super::options::ImportChoices;
use super::programs::{ClientPrograms, ProgramEvent, run, run_connected};
use super::rows::UNTRUSTED_CALLERS;
use super::session::DriverSession;
use super::unprivileged::WorkDirectory;
use crate::failure::hinted;
use anyhow::Context;
use quorate_model::tenants::rights::OFFERED_SETTINGS;
use serde::Deserialize;
use tokio::process::Command;

const SCHEMA_FILE: &str = "schema";

/// Databases that a provider, or PostgreSQL, has for itself.
const NOT_THE_USERS: [&str; 6] =
    ["template1", "rdsadmin", "cloudsqladmin", "azure_maintenance", "azure_sys", "_dodb"];

#[derive(Default, Deserialize)]
pub struct SourceServer {
    pub major: u32,
    pub user: String,
    pub shows_passwords: bool,
    pub prepared_transactions: u32,
    /// Of postgresql.conf, what changes how sessions behave.
    pub configuration: Vec<String>,
    /// Of `GRANT … ON PARAMETER`.
    pub granted_parameters: Vec<String>,
    /// Those that hold in all databases.
    pub defaults: Vec<SourceDefault>,
    pub roles: Vec<SourceRole>,
    pub memberships: Vec<SourceMembership>,
    pub databases: Vec<SourceDatabase>,
}

/// Of `ALTER ROLE … SET` or `ALTER DATABASE … SET`.
#[derive(Clone, Default, Deserialize)]
pub struct SourceDefault {
    pub role: Option<String>,
    pub name: String,
    pub value: String,
    /// As in `pg_settings`.
    pub context: Option<String>,
}

#[derive(Default, Deserialize)]
pub struct SourceRole {
    pub name: String,
    pub is_superuser: bool,
    pub replicates: bool,
    pub inherits: bool,
    pub creates_roles: bool,
    pub creates_databases: bool,
    pub logs_in: bool,
    pub bypasses: bool,
    pub limit: i32,
    pub valid_until: Option<String>,
    pub password: Option<String>,
    pub comment: Option<String>,
}

#[derive(Default, Deserialize)]
pub struct SourceMembership {
    pub group: String,
    pub member: String,
    pub administers: bool,
    /// From PostgreSQL 16 on, as is `sets`.
    pub inherits: Option<bool>,
    pub sets: Option<bool>,
}

#[derive(Default, Deserialize)]
pub struct SourceDatabase {
    pub name: String,
    pub owner: String,
    pub encoding: String,
    pub collate: String,
    pub ctype: String,
    pub provider: Option<char>,
    pub locale: Option<String>,
    pub icu_rules: Option<String>,
    pub is_template: bool,
    pub limit: i32,
    pub comment: Option<String>,
    pub is_open: bool,
    pub sessions: u32,
    pub defaults: Vec<SourceDefault>,
    /// `None`: PostgreSQL's default.
    pub grants: Option<Vec<SourceGrant>>,
    /// An online import has cut it over.
    #[serde(skip)]
    pub has_moved: bool,
    /// For an online import: a hash of the owner, privileges and settings.
    #[serde(skip)]
    pub properties_hash: String,
    #[serde(skip)]
    pub objects: SourceObjects,
    #[serde(skip)]
    pub extension_tables: Vec<ExtensionTable>,
    #[serde(skip)]
    pub schema: DumpContents,
}

#[derive(Deserialize)]
pub struct SourceGrant {
    pub privilege: String,
    /// `None`: PUBLIC.
    pub role: Option<String>,
    pub is_grantable: bool,
}

#[derive(Default, Deserialize)]
pub struct SourceObjects {
    pub bytes: u64,
    pub unsupported: Vec<UnsupportedObject>,
    pub extensions: Vec<SourceExtension>,
    pub locales: Vec<String>,
    pub uses_icu: bool,
    pub unreadable: Vec<String>,
    /// Tables whose partition key calls another role's function. PostgreSQL 12 evaluates it whenever it opens the table.
    pub untrusted_keys: Vec<String>,
    /// Tables of which row security hides rows from the login.
    pub filtered: Vec<String>,
    pub unreadable_large_objects: u64,
    /// A superuser's `SECURITY DEFINER` functions, and its views of what others own.
    pub run_as_superuser: Vec<String>,
    pub unlogged: Vec<String>,
    /// Tables with stored generated columns.
    pub generated: Vec<String>,
    pub materialized: Vec<String>,
    pub tablespaces: Vec<String>,
    pub subscriptions: Vec<String>,
    pub slots: Vec<String>,
    pub label_providers: Vec<String>,
    pub hidden_mappings: Vec<String>,
    /// Those that functions set.
    pub custom_settings: Vec<String>,
}

#[derive(Deserialize)]
pub struct UnsupportedObject {
    pub id: ObjectId,
    pub why: String,
}

#[derive(Deserialize)]
pub struct SourceExtension {
    pub id: ObjectId,
    pub name: String,
}

pub async fn server(login: &ServerLogin) -> anyhow::Result<SourceServer> {
    let session = DriverSession::open(login).await?;
    let major: u32 = session.row("SELECT current_setting('server_version_num')::int / 10000").await?;
    anyhow::ensure!(
        major >= 12,
        hinted(format!("it is PostgreSQL {major}"), "upgrade it to 12 or later, or use pg_dump")
    );
    let shows_passwords: bool =
        session.row("SELECT to_jsonb(has_table_privilege('pg_authid', 'SELECT'))").await?;
    let roles = if shows_passwords { "pg_authid" } else { "pg_roles" };
    let parameters =
        if major >= 15 { "pg_parameter_acl" } else { "(SELECT NULL::text AS parname WHERE false) none_yet" };
    let query = include_str!("server.sql").replace("{roles}", roles).replace("{parameters}", parameters);
    let mut server: SourceServer = session.row(&query).await?;
    session.close().await;
    let is_daemons = |one: &SourceDatabase| one.name == "quorate" && one.is_template;
    server.databases.retain(|one| !NOT_THE_USERS.contains(&one.name.as_str()) && !is_daemons(one));
    Ok(server)
}

/// Looks into each database that is to be imported.
pub async fn databases(
    programs: &ClientPrograms,
    login: &ServerLogin,
    (server, choices): (&mut SourceServer, &ImportChoices),
    directory: &WorkDirectory,
) -> anyhow::Result<()> {
    let query = include_str!("database.sql")
        .replace("{offered_settings}", &OFFERED_SETTINGS.join(","))
        .replace("{untrusted_callers}", UNTRUSTED_CALLERS);
    for database in
        server.databases.iter_mut().filter(|one| one.is_open && !choices.exclude.contains(&one.name))
    {
        let (login, place) = (login.to(&database.name), format!("database {}", database.name));
        let session = DriverSession::open(&login).await.with_context(|| place.clone())?;
        database.objects = session.row(&query).await.with_context(|| place.clone())?;
        database.extension_tables = extension_tables::list(&session).await.with_context(|| place.clone())?;
        session.close().await;
        if database.objects.unreadable.is_empty() && database.objects.untrusted_keys.is_empty() {
            database.schema = schema(programs, &login, directory).await.context(place)?;
            refuse_outdated_dump(programs, directory).await?;
        }
    }
    Ok(())
}

pub fn dump_command(programs: &ClientPrograms) -> anyhow::Result<Command> {
    let mut command = programs.command("pg_dump")?;
    command.args(["--no-subscriptions", "--no-security-labels", "--no-sync", "--lock-wait-timeout=120s"]);
    Ok(command)
}

/// The definitions in a database.
pub async fn schema(
    programs: &ClientPrograms,
    login: &ServerLogin,
    directory: &WorkDirectory,
) -> anyhow::Result<DumpContents> {
    let mut command = dump_command(programs)?;
    let file = directory.path_for(&mut command, SCHEMA_FILE)?;
    command.args(["--schema-only", "--format=custom", "--file"]).arg(&file);
    run_connected(command, login, |_| {}).await?;
    contents(programs, directory, SCHEMA_FILE).await
}

/// Recent minor releases, such as 15.20, keep a column's version among its options. An earlier pg_dump copies that, and the
/// restore would fail after the copy was begun.
async fn refuse_outdated_dump(programs: &ClientPrograms, directory: &WorkDirectory) -> anyhow::Result<()> {
    let mut is_outdated = false;
    let mut command = programs.command("pg_restore")?;
    let dump = directory.path_for(&mut command, SCHEMA_FILE)?;
    command.arg("--file=-").arg(dump);
    let read = |event: ProgramEvent<'_>| {
        if let ProgramEvent::Output(line) = event {
            is_outdated |= line.starts_with("ALTER ") && line.contains("pg_attver=");
        }
    };
    run(command, read).await?;
    anyhow::ensure!(
        !is_outdated,
        hinted(
            "pg_dump is older than the source's minor release, and would copy its internal column option pg_attver",
            "update PostgreSQL's client programs, or name the source's own with --pg-bin"
        )
    );
    Ok(())
}

pub async fn contents(
    programs: &ClientPrograms,
    directory: &WorkDirectory,
    name: &str,
) -> anyhow::Result<DumpContents> {
    let mut contents = DumpContents::default();
    let mut command = programs.command("pg_restore")?;
    let dump = directory.path_for(&mut command, name)?;
    command.args(["--list", "--verbose"]).arg(dump);
    let read = |event: ProgramEvent<'_>| {
        if let ProgramEvent::Output(line) = event {
            contents.read(line);
        }
    };
    run(command, read).await?;
    Ok(contents)
}
