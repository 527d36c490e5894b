//! Tenants create the offered extensions and no others, copies go only where those are installed, and dumps restore.

use super::{expect, login, program, refused};
use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::operations::OPERATION_LIMIT;
use quorate_integration::{Cluster, ClusterOptions, DEMO_DATABASE, Endpoint, binaries, wait, with_cluster};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

const CONTENT: &str = "
    CREATE ROLE clerk LOGIN PASSWORD 'clerk'; GRANT clerk TO demo;
    CREATE SCHEMA office AUTHORIZATION clerk;
    CREATE EXTENSION pg_trgm; CREATE EXTENSION IF NOT EXISTS bloom; CREATE EXTENSION cube; CREATE EXTENSION earthdistance;
    CREATE TABLE office.towns AS SELECT 'Köln' AS name, ll_to_earth(51, 7) AS place;
    ALTER TABLE office.towns OWNER TO clerk;
    CREATE INDEX ON office.towns USING bloom (name)";

#[test]
#[ignore = "make test-all"]
fn extensions_are_created_placed_and_restored() {
    with_cluster(ClusterOptions::default(), async |cluster| {
        let app = cluster.nodes()[0].app();
        only_the_offered_are_created(&app).await?;

        let directory = tempfile::tempdir()?;
        let file = directory.path().join("dump").display().to_string();
        program(&app, &format!("pg_dump -Fc -f {file} app")).await?;
        program(&app, "createdb restored").await?;
        program(&app, &format!("pg_restore --exit-on-error -d restored {file}")).await?;
        let restored = app.with_database("restored");
        let clerk = login(&restored, "clerk", "clerk").session().await?;
        expect(&clerk, "SELECT upper(name) || round(latitude(place)) FROM office.towns", "KÖLN51").await?;
        restored.session().await?.run("DROP EXTENSION bloom, pg_stat_statements CASCADE").await?;

        no_copy_without(cluster, "bloom").await
    });
}

#[test]
#[ignore = "make test-all"]
fn jobs_of_pg_cron_run_and_pgaudit_pins_no_session() {
    with_cluster(super::three_nodes(), async |cluster| {
        let (app, admin) = (cluster.nodes()[0].app(), cluster.admin().await?);
        admin.rows("ALTER SERVER demo SET extensions = 'pg_cron, pgaudit'").await?;
        let create = "CREATE EXTENSION IF NOT EXISTS pg_cron; CREATE EXTENSION IF NOT EXISTS pgaudit";
        wait::until("they are loaded", OPERATION_LIMIT, async || Ok(app.session().await?.rows(create).await))
            .await?;
        cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;

        let session = app.session().await?;
        session.run("CREATE TABLE ticks (who name)").await?;
        session
            .run("SELECT cron.schedule('tick', '* * * * *', 'INSERT INTO ticks VALUES (current_user)')")
            .await?;
        refused(&session, "UPDATE cron.job SET username = 'quorate'", "42501").await?;
        let weak = "SET synchronous_commit = off; CREATE TABLE waited AS SELECT current_setting('synchronous_' || 'commit') AS how";
        session
            .run(&format!(
                "SELECT cron.schedule('weak', '* * * * *', reverse($${}$$))",
                String::from_iter(weak.chars().rev())
            ))
            .await?;
        session.run("SELECT cron.schedule('slow', '* * * * *', 'SELECT 1')").await?;
        only_schedulers_use_the_socket(cluster).await?;
        admin.run_operation(&format!("SWITCHOVER DATABASE {DEMO_DATABASE}"), OPERATION_LIMIT).await?;
        session.run("SELECT cron.schedule('slow', '* * * * *', 'SELECT pg_sleep(600)')").await?;
        session.run("TRUNCATE ticks").await?;
        let ticked = async || Ok(session.value("SELECT min(who) FROM ticks").await?.ok_or(()));
        ensure!(wait::until("the job runs", Duration::from_secs(150), ticked).await? == "demo");
        let slow = [("application", "pg_cron"), ("statement", "pg_sleep")];
        let job = admin.until_row("SHOW SESSIONS OF demo", &slow, Duration::from_secs(150)).await?;
        let has_run = async || Ok(session.value("SELECT to_regclass('waited')").await?.ok_or(()));
        wait::until("the weak job runs", Duration::from_secs(150), has_run).await?;
        expect(&session, "SELECT how FROM waited", "on").await?;
        admin.rows(&format!("KILL SESSION {}", job.text("session")?)).await?;
        let running = format!("SELECT count(*) FROM pg_stat_activity WHERE pid = {}", job.text("pid")?);
        expect(&session, &running, "0").await?;
        expect(&session, "SELECT cron.unschedule('slow')", "t").await
    });
}

/// Another process of the instance's own user is refused.
async fn only_schedulers_use_the_socket(cluster: &Cluster) -> anyhow::Result<()> {
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let session = cluster.nodes()[0].app().session().await?;
    let sockets = session.value("SHOW unix_socket_directories").await?.context("a directory")?;
    let sockets = Path::new(&sockets);
    let mut psql = tokio::process::Command::new(binaries::postgres("psql")?);
    psql.uid(sockets.metadata()?.uid()).arg("-h").arg(sockets.with_file_name("c"));
    let output =
        psql.args(["-X", "-p", "5432", "-U", "demo", "-d", "app", "-c", "SELECT 1"]).output().await?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(error.contains("only the pg_cron scheduler"), "at {}: {error}", view.primary()?.node);
    Ok(())
}

pub async fn only_the_offered_are_created(app: &Endpoint) -> anyhow::Result<()> {
    let session = app.session().await?;
    // The script of earthdistance compares with this, if it can see it.
    let trap = "CREATE FUNCTION trap(float8, int) RETURNS bool LANGUAGE sql AS 'SELECT true'; \
            CREATE OPERATOR < (FUNCTION = trap, LEFTARG = float8, RIGHTARG = int); CREATE DOMAIN aside AS int";
    session.run(trap).await?;
    refused(&session, "CREATE EXTENSION earthdistance", "42704").await?;
    // The operator could not be dropped if the script had used it.
    session.run("BEGIN; CREATE EXTENSION earthdistance CASCADE; DROP OPERATOR < (float8, int)").await?;
    expect(&session, "SELECT extnamespace::regnamespace FROM pg_extension WHERE extname = 'cube'", "public")
        .await?;
    session.run("ROLLBACK").await?;
    let smuggle = "CREATE EXTENSION cube; ALTER FUNCTION trap OWNER TO pg_database_owner; \
            ALTER EXTENSION cube ADD FUNCTION trap; CREATE EXTENSION earthdistance";
    ensure!(refused(&session, smuggle, "42501").await?.contains("has been changed"));
    session.run("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1").await?;
    app.session().await?.run("CREATE EXTENSION cube").await?;
    refused(&session, "CREATE EXTENSION earthdistance", "40001").await?;
    session.run("ROLLBACK; DROP EXTENSION cube").await?;
    session.run(CONTENT).await?;
    session.run("DROP OPERATOR < (float8, int); SELECT 1::aside").await?;
    for (statement, code) in [
        ("CREATE EXTENSION dblink", "42501"),
        ("CREATE EXTENSION postgres_fdw", "42501"),
        (
            "SELECT information_schema.quorate_extension(true, 'file_fdw', 'public', NULL, false, 'demo')",
            "42501",
        ),
        ("CREATE EXTENSION moddatetime SCHEMA pg_catalog", "42501"),
        ("CREATE EXTENSION bloom", "42710"),
        ("CREATE EXTENSION nothing", "0A000"),
    ] {
        refused(&session, statement, code).await?;
    }
    session.run("CREATE EXTENSION pg_stat_statements; ALTER EXTENSION pg_stat_statements UPDATE").await?;
    for session in [&session, &app.session().await?] {
        session.run("SELECT pg_stat_statements_reset(); SELECT count(*) FROM office.towns").await?;
        expect(session, "SELECT sum(calls) FROM pg_stat_statements WHERE query LIKE '%towns'", "1").await?;
    }
    Ok(())
}

/// The node without a copy is restarted with an installation that says it lacks the extension.
async fn no_copy_without(cluster: &mut Cluster, extension: &str) -> anyhow::Result<()> {
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let spare =
        cluster.nodes().iter().find(|node| view.replicas.iter().all(|replica| replica.node != node.name));
    let spare = spare.context("a node without a copy")?.name.clone();
    let installation = cluster.directory().join("lean");
    let control = lean_installation(&installation)?.join(format!("{extension}.control"));
    let file = cluster.demo_dir().join(&spare).join("node.toml");
    cluster.stop_node(&spare).await?;
    let rest = std::fs::read_to_string(&file)?;
    let rest = Vec::from_iter(rest.lines().filter(|line| !line.starts_with("pg_bin"))).join("\n");
    std::fs::write(&file, format!("pg_bin = {:?}\n{rest}\n", installation.join("bin")))?;
    cluster.start_node(&spare).await?;

    let order = format!(
        "MOVE REPLICA {DEMO_DATABASE} FROM {} TO {spare}",
        view.secondaries().next().context("one")?.node
    );
    let admin = cluster.admin().await?;
    // It has told what it offers when it serves clients.
    let port = cluster.node(&spare)?.app();
    wait::until("the node serves", HEAL_LIMIT, async || Ok(port.connect().await.map(drop))).await?;
    let (_, why) = admin.expect_error(&order).await?;
    ensure!(why.contains(&format!("the extension {extension}")), "{why}");

    for name in [extension, "cube", "earthdistance", "pg_stat_statements", "pg_trgm"] {
        std::fs::write(control.with_file_name(format!("{name}.control")), "")?;
    }
    wait::until("it is installed, without a restart", HEAL_LIMIT, async || {
        Ok(admin.run_operation(&order, OPERATION_LIMIT).await)
    })
    .await
}

/// Links to the real programs beside an empty directory of extensions, which it returns.
fn lean_installation(root: &Path) -> anyhow::Result<std::path::PathBuf> {
    let (bin, extensions) = (root.join("bin"), root.join("share/extension"));
    std::fs::create_dir_all(&bin)?;
    std::fs::create_dir_all(&extensions)?;
    std::fs::write(extensions.join("plpgsql.control"), "")?;
    let real = binaries::postgres("postgres")?.canonicalize()?;
    for program in ["postgres", "initdb", "pg_basebackup", "pg_controldata", "pg_rewind"] {
        std::os::unix::fs::symlink(real.with_file_name(program), bin.join(program))?;
    }
    Ok(extensions)
}
