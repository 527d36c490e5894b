//! Promise: a whole PostgreSQL moves in and out, with its passwords; and one node is enough for development.

mod extensions;
mod globals;
mod interrupt;
mod jobs;
mod online;
pub mod previous;
mod resume;
mod rights;
mod sources;
mod trials;
mod upgrades;

use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::driver::{self, ProgramOutput};
use quorate_integration::held_initdb::HeldInitdb;
use quorate_integration::plain_postgres::PlainCluster;
use quorate_integration::sql::expect_sqlstate;
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, Endpoint, binaries, nemesis, wait, with_cluster,
};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(240);

/// What the source holds, as its owner sees it.
const CONTENTS: &str = "SELECT concat_ws(' ', (SELECT count(*) FROM sales.orders WHERE buyer LIKE 'B%'), \
    (SELECT string_agg(secret, ',') FROM sales.secrets), (TABLE sales.total), sales.tier(), current_setting('app.tier'), \
    current_setting('work_mem'), length(lo_get(4711)), current_schema, (SELECT puballtables FROM pg_publication), \
    (SELECT last_value FROM sales.orders_id_seq), (SELECT evtname FROM pg_event_trigger WHERE evtname !~ '^!'), \
    (SELECT rolcreatedb || ',' || rolconnlimit FROM pg_roles WHERE rolname = current_user), \
    shobj_description('readers'::regrole, 'pg_authid'))";
const EXPECTED: &str =
    r"5000 mine 5000 tin gold 9MB 1500000 sales t 5000 noted true,30 they're $$ \ read-only";

fn socket_url(plain: &PlainCluster, user: &str, database: &str) -> String {
    format!("postgresql://{user}@/{database}?host={}&port={}", plain.sockets().display(), plain.port)
}

async fn psql(url: &str, script: &str) -> anyhow::Result<String> {
    let output = driver::psql(url, script, LIMIT).await?;
    ensure!(output.success, "{output:?}");
    Ok(output.out.trim().to_owned())
}

/// As usual elsewhere, `postgres` is the role that ran initdb. `None`: the system's major.
async fn plain(major: Option<u32>) -> anyhow::Result<PlainCluster> {
    let plain = PlainCluster::alone_of_major(major, &[("wal_level".into(), "logical".into())])?;
    let exchange = "CREATE ROLE second SUPERUSER LOGIN;\n\\connect - second\nALTER ROLE quorate RENAME TO postgres;\n\
        \\connect - postgres\nALTER ROLE second RENAME TO quorate;";
    psql(&socket_url(&plain, "quorate", "postgres"), exchange).await?;
    Ok(plain)
}

async fn filled_source(major: Option<u32>) -> anyhow::Result<PlainCluster> {
    let source = plain(major).await?;
    psql(&socket_url(&source, "postgres", "postgres"), include_str!("migrate/source.sql")).await?;
    Ok(source)
}

/// The options that accept what no tenant can have of that source.
fn accepted(major: Option<u32>) -> String {
    let mut names = vec![
        "membership of Ann O'Neil in pg_read_server_files",
        "setting session_preload_libraries of role shop",
        "function pg_ls_dir(text)",
    ];
    names.extend(
        major.is_none_or(|major| major >= 15).then_some("privileges on parameter log_statement_stats"),
    );
    names.iter().map(|name| format!(" --accept {name}")).collect()
}

async fn quorate(cluster: &Cluster, line: &str) -> anyhow::Result<ProgramOutput> {
    driver::quorate(cluster.nodes()[0].admin, line, LIMIT).await
}

fn says(output: &ProgramOutput, texts: &[&str]) -> anyhow::Result<()> {
    let missing = texts.iter().find(|text| !output.out.contains(**text) && !output.err.contains(**text));
    missing.map_or(Ok(()), |text| Err(anyhow::anyhow!("{text:?} is not in:\n{}{}", output.out, output.err)))
}

#[test]
fn a_server_moves_into_one_node_and_out_again() {
    with_cluster(ClusterOptions { nodes: 1, ..ClusterOptions::default() }, async |cluster| {
        no_backups_are_promised(cluster).await?;
        moves_in_and_out(cluster, None, None).await?;
        an_outdated_pg_dump_is_refused(cluster).await?;
        tables_of_an_extension_are_not_lost(cluster).await?;

        let (app, admin) = (cluster.nodes()[0].app().with_database(DEMO_DATABASE), cluster.admin().await?);
        app.session().await?.run("CREATE TABLE kept AS SELECT 7 AS n").await?;
        nemesis::kill_postmaster(admin.database(DEMO_DATABASE).await?.primary()?)?;
        ensure!(psql(&app.url(), "INSERT INTO kept VALUES (8); SELECT sum(n) FROM kept").await? == "15");
        Ok(())
    });
}

#[test]
#[ignore = "make test-all"]
fn a_command_waits_for_the_creation_of_the_servers_own_database() {
    const LONGER_THAN_A_LOGIN: Duration = Duration::from_secs(65);
    let initdb = HeldInitdb::new().unwrap();
    let options = ClusterOptions { nodes: 1, pg_bin: Some(initdb.pg_bin()), ..ClusterOptions::default() };
    with_cluster(options, async |cluster| {
        let directory = tempfile::tempdir()?;
        let command = format!("export --server demo --file {}/demo.sql", directory.path().display());
        initdb.hold()?;
        let mut export = std::pin::pin!(quorate(cluster, &command));
        let early = tokio::time::timeout(LONGER_THAN_A_LOGIN, &mut export).await;
        ensure!(early.is_err(), "the command has not waited: {early:?}");
        initdb.release()?;
        let output = export.await?;
        ensure!(output.success, "{output:?}");
        Ok(())
    });
}

async fn no_backups_are_promised(cluster: &Cluster) -> anyhow::Result<()> {
    let status = quorate(cluster, "status").await?;
    says(&status, &["one replica"])?;
    ensure!(says(&status, &["SET archive"]).is_err(), "status advises a setting that has no effect");
    let restore = quorate(cluster, &format!("restore {DEMO_DATABASE} --to demo.copy")).await?;
    says(&restore, &["has no archive", "It has one replica"])?;

    let admin = cluster.admin().await?;
    let archive = tempfile::tempdir()?;
    admin.rows(&format!("ALTER CLUSTER SET archive = '{}'", archive.path().display())).await?;
    let told = format!("{:?}", admin.session.take_notices());
    ensure!(told.contains("have no backups") && !told.contains("base backup"), "{told}");
    admin.rows("ALTER CLUSTER RESET archive").await.map(drop)
}

/// pg_dump leaves out a table that was added to an extension, as pgmq does with its queues.
async fn tables_of_an_extension_are_not_lost(cluster: &Cluster) -> anyhow::Result<()> {
    let source = plain(None).await?;
    let import = format!("import {} --server acme --offline", socket_url(&source, "postgres", "postgres"));
    let url = socket_url(&source, "postgres", "app");
    let members = "BEGIN; CREATE EXTENSION tcn; CREATE TABLE early (job int); ALTER EXTENSION tcn ADD TABLE early; COMMIT; \
        CREATE TABLE late AS SELECT 1 AS job; ALTER EXTENSION tcn ADD TABLE late; \
        CREATE SEQUENCE numbers; ALTER EXTENSION tcn ADD SEQUENCE numbers;";
    psql(&url, members).await?;
    says(
        &quorate(cluster, &import).await?,
        &["would not be copied: public.late, public.numbers", "nothing was changed"],
    )?;

    // Only the copy shows that the extension's script does not create the table of the same transaction.
    psql(&url, "ALTER EXTENSION tcn DROP TABLE late; ALTER EXTENSION tcn DROP SEQUENCE numbers;").await?;
    let refused = quorate(cluster, &import).await?;
    says(&refused, &["table public.early: the copy lacks it"])?;
    ensure!(!refused.success, "{refused:?}");
    // The server has that role from another source.
    let accepted =
        quorate(cluster, &format!("{import} --skip-extension-data tcn --accept password of demo")).await?;
    says(&accepted, &["are not compared: public.early", "All 2 rows are as at the source"])
}

/// The source gets the column option of later minor releases, which only their pg_dump leaves out.
async fn an_outdated_pg_dump_is_refused(cluster: &Cluster) -> anyhow::Result<()> {
    let source = plain(None).await?;
    let url = socket_url(&source, "postgres", "postgres");
    let versioned = "CREATE TABLE t (n int); UPDATE pg_attribute SET attoptions = '{pg_attver=1}' \
        WHERE attrelid = 't'::regclass AND attnum = 1 AND attoptions IS NULL";
    psql(&url, versioned).await?;
    let pg_dump = binaries::postgres("pg_dump")?;
    let dump = std::process::Command::new(&pg_dump).args(["--schema-only", &url]).output()?;
    let is_outdated = String::from_utf8(dump.stdout)?.contains("pg_attver");
    let programs = pg_dump.parent().context("a directory")?.display();
    let checked =
        quorate(cluster, &format!("import --pg-bin {programs} {url} --server new --check --offline")).await?;
    ensure!(checked.success != is_outdated, "{checked:?}");
    ensure!(checked.err.contains("update PostgreSQL's client programs") == is_outdated, "{checked:?}");
    Ok(())
}

#[test]
#[ignore = "make soak"]
fn soak_a_server_of_12_moves_into_three_nodes() {
    with_cluster(ClusterOptions { nodes: 3, ..ClusterOptions::default() }, async |cluster| {
        moves_in_and_out(cluster, Some(12), None).await
    });
}

#[test]
#[ignore = "make test-all"]
fn a_server_of_12_moves_into_18() {
    moves_into_18(12);
}

#[test]
#[ignore = "make soak"]
fn soak_a_server_of_18_moves_into_18() {
    moves_into_18(18);
}

fn moves_into_18(from: u32) {
    let pg_bin = Some(binaries::postgres_major(18).unwrap());
    with_cluster(ClusterOptions { nodes: 1, pg_bin, ..ClusterOptions::default() }, async |cluster| {
        moves_in_and_out(cluster, Some(from), Some(18)).await
    });
}

#[test]
#[ignore = "make test-all"]
fn the_sources_client_programs_import_into_a_later_major() {
    let pg_bin = Some(binaries::postgres_major(18).unwrap());
    with_cluster(ClusterOptions { nodes: 1, pg_bin, ..ClusterOptions::default() }, async |cluster| {
        let (source, programs) = (plain(Some(16)).await?, binaries::postgres_major(16)?);
        let url = socket_url(&source, "postgres", "postgres");
        let import = format!("import --pg-bin {} {url} --offline --server", programs.display());
        psql(&socket_url(&source, "postgres", "app"), "CREATE TABLE t AS SELECT 1 AS n").await?;
        says(&quorate(cluster, &format!("{import} acme")).await?, &["All 1 rows are as at the source"])?;

        psql(&url, "CREATE TABLE t AS SELECT 1 AS n").await?;
        says(&quorate(cluster, &format!("{import} other --check")).await?, &["needs pg_dump 18"])?;
        let renamed = quorate(cluster, &format!("{import} other --rename postgres=own")).await?;
        says(&renamed, &["All 2 rows are as at the source"])
    });
}

/// `from` and `own` are the majors of the source and of the cluster, if they are not the system's.
async fn moves_in_and_out(cluster: &Cluster, from: Option<u32>, own: Option<u32>) -> anyhow::Result<()> {
    let (source, admin) = (filled_source(from).await?, cluster.admin().await?);
    let programs = own.map(binaries::postgres_major).transpose()?;
    let pg_bin = programs.map(|programs| format!(" --pg-bin {}", programs.display())).unwrap_or_default();
    let import =
        format!("import{pg_bin} {} --server acme --exclude app", socket_url(&source, "postgres", "postgres"));
    let checked = quorate(cluster, &format!("{import} --check --offline")).await?;
    ensure!(checked.code == Some(1) && admin.rows("SHOW SERVERS").await?.len() == 1, "{checked:?}");
    let findings = [
        "obstacle: database old times: database name",
        "obstacle: database shop: FUNCTION public raw_length(text) is written in internal",
        "obstacle: database shop: TABLE public measured depends on",
        "obstacle: database shop: the extension postgres_fdw is restricted",
        "dropped: role postgres: SUPERUSER",
        "dropped: database shop: the superuser's rights with which these run: public.buyers, sales.counted()",
        "dropped: role legacy: its password, an MD5 hash",
        "dropped: role Ann O'Neil: its membership in pg_read_server_files",
        "dropped: role shop in all databases: the setting session_preload_libraries",
        "dropped: database shop: the privileges on pg_catalog FUNCTION pg_ls_dir(text)",
    ];
    says(&checked, &findings)?;
    if from.is_none_or(|major| major >= 15) {
        says(&checked, &["dropped: source: the privileges on the parameter log_statement"])?;
    }

    source.sql("postgres", "ALTER DATABASE \"old times\" RENAME TO \"old.times\"")?;
    let passwords = cluster.directory().join("passwords");
    std::fs::write(&passwords, "legacy:new\r\n")?;
    let import = format!(
        "{import} --offline --rename old.times=old --skip-unsupported --allow-extensions --passwords {}{}",
        passwords.display(),
        accepted(from)
    );
    // What an interruption of release 0.9 leaves behind.
    admin.rows("CREATE SERVER acme ADMIN acme_admin PASSWORD 'x'").await?;
    admin.run_operation("CREATE DATABASE acme.\"importing-old\"", HEAL_LIMIT).await?;
    source.sql("postgres", "ALTER SYSTEM SET log_statement = 'all'")?;
    source.sql("postgres", "SELECT pg_reload_conf()")?;
    says(&quorate(cluster, &import).await?, &["dropping the unfinished copy", "rows are as at the source"])?;
    rights::sequences_are_dumped_with_a_guard(&source).await?;

    let port = cluster.nodes()[0].client;
    let value = async |user: &str, password: &str, database: &str, query: &str| {
        let session = Endpoint::new(port, &format!("{user}@acme"), password, database).session().await?;
        session.value(query).await?.context("NULL")
    };
    let found = value("shop", "it's", "shop", CONTENTS).await?;
    ensure!(found == EXPECTED, "{found}");
    let anns = "SELECT concat_ws(' ', count(*), current_setting('timezone'), pg_has_role('pg_monitor', 'USAGE')) FROM sales.orders";
    ensure!(value("Ann O'Neil", "ann", "shop", anns).await? == "5000 Asia/Tokyo t");
    ensure!(
        value("legacy", "new", "shop", "SELECT has_database_privilege('standby', 'shop', 'CONNECT')").await?
            == "f"
    );
    ensure!(value("shop", "it's", "old", "SELECT name || octet_length(name) FROM towns").await? == "Köln4");
    ensure!(value("acme_admin", "x", "postgres", "TABLE in_maintenance").await? == "1");

    // The comparison sees one changed value, also in a row that row security hides.
    source.sql(
        "shop",
        "UPDATE sales.secrets SET secret = 'Hidden' WHERE owner = 'other'; SELECT lo_put(4711, 1400000, 'L')",
    )?;
    let again = quorate(cluster, &import).await?;
    says(&again, &["shop: exists", "sales.secrets: other values", "the large objects: other values"])?;
    ensure!(!again.success);

    let (acme, export) = (
        Endpoint::new(port, "acme_admin@acme", "x", "postgres").session().await?,
        format!("export{pg_bin} --server acme --file {}", cluster.directory().join("none").display()),
    );
    acme.run("ALTER DATABASE old ALLOW_CONNECTIONS false").await?;
    says(&quorate(cluster, &export).await?, &["pg_dumpall has left out old"])?;
    acme.run("ALTER DATABASE old ALLOW_CONNECTIONS true").await?;
    expect_sqlstate(
        acme.rows("CREATE DATABASE stray /* é\\ */").await,
        "0A000",
        "a text that is not rewritten",
    )?;
    acme.run("ALTER ROLE postgres PASSWORD 'mine'").await?;
    acme.run("CREATE EXTENSION tcn").await?;
    acme.run("CREATE TABLE queue AS SELECT 1 AS job; ALTER EXTENSION tcn ADD TABLE queue").await?;
    let refused = quorate(cluster, &export).await?;
    says(&refused, &["a dump would lack them or their rows: public.queue"])?;
    ensure!(!refused.success && !cluster.directory().join("none").exists(), "{refused:?}");
    acme.run("ALTER EXTENSION tcn DROP TABLE queue").await?;

    let (file, elsewhere) = (cluster.directory().join("acme.sql"), plain(own).await?);
    says(
        &quorate(cluster, &format!("export{pg_bin} --server acme --file {}", file.display())).await?,
        &["Wrote"],
    )?;
    let script = std::fs::read(&file)?;
    let hash = source.sql("postgres", "SELECT rolpassword FROM pg_authid WHERE rolname = 'shop'")?;
    ensure!(String::from_utf8_lossy(&script).contains(hash.trim()), "the export lacks the password");
    let untouched =
        "ALTER ROLE postgres WITH SUPERUSER INHERIT CREATEROLE CREATEDB LOGIN REPLICATION BYPASSRLS;";
    ensure!(String::from_utf8_lossy(&script).contains(untouched), "it changes the target's superuser");
    let readers = "SELECT count(*) FROM pg_roles WHERE rolname LIKE 'temporary_reader%'";
    ensure!(value("acme_admin", "x", "postgres", readers).await? == "0");
    // As with every dump of pg_dumpall, that statement would fail.
    let lines =
        script.split_inclusive(|byte| *byte == b'\n').filter(|line| *line != b"CREATE ROLE postgres;\n");
    std::fs::write(&file, Vec::from_iter(lines).concat())?;
    let restore = format!("DROP DATABASE app; DROP ROLE demo;\n\\i {}\n", file.display());
    psql(&socket_url(&elsewhere, "quorate", "postgres"), &restore).await?;
    ensure!(psql(&socket_url(&elsewhere, "shop", "shop"), CONTENTS).await? == EXPECTED);
    ensure!(
        elsewhere.sql("shop", &format!("SELECT count(*) + ({readers}) FROM sales.secrets"))?.trim() == "2"
    );
    Ok(())
}

#[test]
#[ignore = "make test-all"]
fn a_source_without_a_superuser_is_imported_and_one_copy_survives_a_restart() {
    with_cluster(ClusterOptions { nodes: 1, ..ClusterOptions::default() }, async |cluster| {
        let source = PlainCluster::alone(&[])?;
        let owner = source.url();
        let forced = "CREATE TABLE t AS SELECT 7 AS n; ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY";
        psql(&owner, forced).await?;
        let url = socket_url(&source, "demo:demo", "app");
        let import = format!("import {url} --server acme --offline");
        says(
            &quorate(cluster, &import).await?,
            &["row security hides rows of public.t", "nothing was changed"],
        )?;
        source.sql("postgres", "ALTER ROLE demo BYPASSRLS")?;
        says(&quorate(cluster, &import).await?, &["acme_admin@acme", "All 1 rows are as at the source"])?;

        cluster.kill_everything()?;
        cluster.start_demo().await?;
        let imported = Endpoint::new(cluster.nodes()[0].client, "demo@acme", "demo", "app");
        let read = async || Ok(imported.session().await.map_err(|error| error.to_string()));
        ensure!(
            wait::until("it opens", HEAL_LIMIT, read).await?.value("TABLE t").await?.as_deref() == Some("7")
        );
        expect_sqlstate(imported.with_password("wrong").connect().await, "28P01", "a wrong password")
            .map(drop)
    });
}
