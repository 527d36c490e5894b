//! Reads what a source holds.

use super::contents::{DumpContents, ObjectId};
use super::extension_tables::{self, ExtensionTable};
use super::login::ProgramLogin;
use super::options::ImportChoices;
use super::programs::{ClientPrograms, ProgramEvent, run};
use anyhow::Context;
use quorate_model::tenants::rights::OFFERED_SETTINGS;
use serde::Deserialize;
use std::path::Path;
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
    /// Tables of which row security hides rows from the login.
    pub filtered: Vec<String>,
    pub unreadable_large_objects: u64,
    /// A superuser's `SECURITY DEFINER` functions, and its views of what others own.
    pub run_as_superuser: Vec<String>,
    pub unlogged: Vec<String>,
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

pub async fn server(programs: &ClientPrograms, login: &ProgramLogin) -> anyhow::Result<SourceServer> {
    let major: u32 = programs.row(login, "SELECT current_setting('server_version_num')::int / 10000").await?;
    anyhow::ensure!(major >= 12, "it is PostgreSQL {major}; hint: upgrade it to 12 or later, or use pg_dump");
    let mut server: SourceServer = programs.row(login, include_str!("server.sql")).await?;
    let is_daemons = |one: &SourceDatabase| one.name == "quorate" && one.is_template;
    server.databases.retain(|one| !NOT_THE_USERS.contains(&one.name.as_str()) && !is_daemons(one));
    Ok(server)
}

/// Looks into each database that is to be imported.
pub async fn databases(
    programs: &ClientPrograms,
    login: &ProgramLogin,
    (server, choices): (&mut SourceServer, &ImportChoices),
    directory: &Path,
) -> anyhow::Result<()> {
    let query =
        format!("\\set offered_settings {}\n{}", OFFERED_SETTINGS.join(","), include_str!("database.sql"));
    for database in
        server.databases.iter_mut().filter(|one| one.is_open && !choices.exclude.contains(&one.name))
    {
        let (login, place) = (login.to(&database.name), format!("database {}", database.name));
        database.objects = programs.row(&login, &query).await.with_context(|| place.clone())?;
        database.extension_tables = programs
            .rows(&login, &extension_tables::catalog_query(), drop)
            .await
            .with_context(|| place.clone())?;
        if database.objects.unreadable.is_empty() {
            database.schema = schema(programs, &login, directory).await.context(place)?;
            refuse_outdated_dump(programs, &directory.join(SCHEMA_FILE)).await?;
        }
    }
    Ok(())
}

pub fn dump_command(programs: &ClientPrograms, login: &ProgramLogin) -> Command {
    let mut command = programs.command("pg_dump");
    login.give_to(&mut command, "");
    command.args(["--no-subscriptions", "--no-security-labels", "--no-sync", "--lock-wait-timeout=120s"]);
    command
}

/// The definitions in a database.
pub async fn schema(
    programs: &ClientPrograms,
    login: &ProgramLogin,
    directory: &Path,
) -> anyhow::Result<DumpContents> {
    let (file, mut command) = (directory.join(SCHEMA_FILE), dump_command(programs, login));
    command.args(["--schema-only", "--format=custom", "--file"]).arg(&file);
    run(command, "", |_| {}).await?;
    contents(programs, &file).await
}

/// Recent minor releases, such as 15.20, keep a column's version among its options. An earlier pg_dump copies that, and the
/// restore would fail after the copy was begun.
async fn refuse_outdated_dump(programs: &ClientPrograms, dump: &Path) -> anyhow::Result<()> {
    let (mut command, mut is_outdated) = (programs.command("pg_restore"), false);
    command.arg("--file=-").arg(dump);
    let read = |event: ProgramEvent<'_>| {
        if let ProgramEvent::Output(line) = event {
            is_outdated |= line.starts_with("ALTER ") && line.contains("pg_attver=");
        }
    };
    run(command, "", read).await?;
    anyhow::ensure!(
        !is_outdated,
        "pg_dump is older than the source's minor release, and would copy its internal column option pg_attver; \
         hint: update PostgreSQL's client programs, or name the source's own with --pg-bin"
    );
    Ok(())
}

pub async fn contents(programs: &ClientPrograms, dump: &Path) -> anyhow::Result<DumpContents> {
    let (mut command, mut contents) = (programs.command("pg_restore"), DumpContents::default());
    command.args(["--list", "--verbose"]).arg(dump);
    let read = |event: ProgramEvent<'_>| {
        if let ProgramEvent::Output(line) = event {
            contents.read(line);
        }
    };
    run(command, "", read).await?;
    Ok(contents)
}
