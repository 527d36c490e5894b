//! Creates the demo's logical server and database, and formats the welcome text.

use super::layout::DemoLayout;
use super::nodes::DemoNodes;
use anyhow::Context;
use comfy_table::{Table, presets};
use quorate_admin::language::quote;
use quorate_archive::keys::Keyring;
use quorate_model::configuration::SINGLE_COPY;
use std::fs::{DirBuilder, File};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::time::{Duration, Instant};
use tokio_postgres::{Client, NoTls, SimpleQueryMessage, SimpleQueryRow};

pub const PAUSE: Duration = Duration::from_millis(50);
const FIRST_BACKUP_WAIT: Duration = Duration::from_secs(15);

pub async fn connect(url: &str) -> anyhow::Result<Client> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    tokio::spawn(async move {
        if let Err(error) = connection.await {
            tracing::debug!(%error, "the demo's connection ended");
        }
    });
    Ok(client)
}

pub async fn rows(client: &Client, statement: &str) -> anyhow::Result<Vec<SimpleQueryRow>> {
    let messages = client.simple_query(statement).await.with_context(|| statement.to_owned())?;
    Ok(messages
        .into_iter()
        .filter_map(|m| match m {
            SimpleQueryMessage::Row(row) => Some(row),
            _ => None,
        })
        .collect())
}

/// Creates what is not there yet and returns when the database takes writes.
pub async fn bring_up(layout: &DemoLayout, progress: &impl Fn(&str)) -> anyhow::Result<()> {
    let admin = connect(&layout.admin_url()).await?;
    // The other region may own it.
    if rows(&admin, "SHOW GEO").await.is_ok_and(|all| all.iter().any(|r| r.get("server") == Some("demo"))) {
        return Ok(());
    }
    let app = async || {
        let all = rows(&admin, "SHOW DATABASES").await?;
        let is_ours =
            |r: &SimpleQueryRow| r.get("server") == Some("demo") && r.get("database") == Some("app");
        anyhow::Ok(all.into_iter().find(is_ours))
    };
    // An operator may have dropped it and created others.
    if app().await?.is_none() {
        progress("creating the database demo.app");
        if layout.nodes.len() == 1 && rows(&admin, "SHOW NODES").await?.len() == 1 {
            rows(&admin, "ALTER CLUSTER SET copies = 1").await?;
        }
        match admin.simple_query("CREATE SERVER demo ADMIN demo PASSWORD 'demo'").await {
            Ok(_) => {}
            // An earlier start was interrupted right after it.
            Err(error) if error.code() == Some(&tokio_postgres::error::SqlState::DUPLICATE_OBJECT) => {}
            Err(error) => return Err(error).context("CREATE SERVER demo"),
        }
        match admin.simple_query("CREATE DATABASE demo.app").await {
            // The demo shares its disk with whatever else the machine keeps.
            Err(error) if error.code() == Some(&tokio_postgres::error::SqlState::DISK_FULL) => {
                progress("the disk is too full for new databases; setting disk_limit_percent to 100");
                rows(&admin, "ALTER CLUSTER SET disk_limit_percent = 100; CREATE DATABASE demo.app").await?;
            }
            outcome => drop(outcome.context("CREATE DATABASE demo.app")?),
        }
    }
    loop {
        let app = app().await?;
        // The login below wakes it.
        if app.is_some_and(|r| {
            matches!((r.get("phase"), r.get("open")), (Some("stable"), Some("t")) | (Some("asleep"), _))
        }) {
            break;
        }
        tokio::time::sleep(PAUSE).await;
    }
    // With the server's name: another server may have an `app` too.
    let client = match connect(&layout.url_of("demo.app")).await {
        Ok(client) => client,
        Err(error) if is_not_admitted(&error) => {
            progress("the demo's own login is not admitted any more; see SHOW SERVERS");
            return Ok(());
        }
        Err(error) => return Err(error),
    };
    rows(&client, "SELECT 1").await?;
    Ok(())
}

/// Sets up an encrypted archive, unless that was done before. What an operator has made of it since stays.
pub async fn archive(layout: &DemoLayout, progress: &impl Fn(&str)) -> anyhow::Result<()> {
    let (folder, key_file) = (layout.directory.join("archive"), layout.directory.join("recovery.key"));
    let (admin, done) = (connect(&layout.admin_url()).await?, folder.join("set-up"));
    let is_set =
        |row: &SimpleQueryRow| row.get("setting") == Some("archive") && row.get("value") != Some("none");
    if done.exists() || rows(&admin, "SHOW ARCHIVE").await?.iter().any(is_set) {
        return Ok(());
    }
    progress(&format!("archiving to {}, with the recovery key {}", folder.display(), key_file.display()));
    DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
    if !key_file.exists() {
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&key_file)?;
        file.write_all(Keyring::generate().secret_text().as_bytes()).and_then(|()| file.sync_all())?;
    }
    let key = Keyring::parse(&std::fs::read_to_string(&key_file)?)?.recipient();
    let address = quote::text(folder.to_str().context("its directory's name is not UTF-8")?);
    rows(
        &admin,
        &format!("ALTER CLUSTER SET archive_recovery_key = '{key}'; ALTER CLUSTER SET archive = {address}"),
    )
    .await?;
    std::fs::write(done, "")?;
    // So that the first thing that anybody writes can be restored.
    let is_starting = |row: &SimpleQueryRow| row.get("state") == Some("starting");
    let began = Instant::now();
    while rows(&admin, "SHOW BACKUPS").await?.iter().any(is_starting) && began.elapsed() < FIRST_BACKUP_WAIT {
        tokio::time::sleep(PAUSE).await;
    }
    Ok(())
}

/// SQLSTATE class 28: an operator may have changed the password, `client_auth` or `allow`.
fn is_not_admitted(error: &anyhow::Error) -> bool {
    let code = error.downcast_ref::<tokio_postgres::Error>().and_then(tokio_postgres::Error::code);
    code.is_some_and(|code| code.code().starts_with("28"))
}

pub fn table_of(layout: &DemoLayout, nodes: &DemoNodes) -> Table {
    let mut table = Table::new();
    table.load_style(presets::UTF8_BORDERS_ONLY);
    table.set_header(["node", "client", "admin", "http", "pid", "data"]);
    for c in &layout.nodes {
        table.add_row([
            c.name.clone(),
            c.listen.client.to_string(),
            c.listen.admin.to_string(),
            c.listen.http.to_string(),
            nodes.pid(&layout.home(c)).map_or_else(String::new, |p| p.to_string()),
            c.data_dir.display().to_string(),
        ]);
    }
    table
}

/// The table, the connection string, and three things to try.
pub fn welcome(layout: &DemoLayout, nodes: &DemoNodes) -> String {
    let (table, url, admin) = (table_of(layout, nodes), layout.url(), layout.admin_url());
    let console = layout.console();
    if layout.nodes.len() == 1 {
        return format!(
            "{table}\n\nconnect:  {url}\noperate:  {admin}\nconsole:  {console}\n\nEach database has {SINGLE_COPY}.\n"
        );
    }
    format!(
        "{table}\n\n\
         connect:  {url}   (any node's client port will do)\n\
         operate:  {admin}\n\
         console:  {console}\n\n\
         three things to try:\n\
         1. write something:    psql {url} -c 'create table t as select generate_series(1, 1000) i'\n\
         2. kill the primary:   kill -9 $(psql -At {admin} -c 'show replicas' | awk -F'|' '$5 == \"primary\" {{print $10}}')\n\
         3. watch it heal:      psql {url} -c 'select count(*) from t'; psql {admin} -c 'show events' -c 'show replicas'\n"
    )
}
