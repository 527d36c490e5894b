//! Promise: to its admin login, a logical server is one PostgreSQL with databases, roles and extensions.

mod databases;
mod dropped;
mod extensions;
mod revoked;
pub mod rights;
pub mod roles;
mod signals;

use anyhow::{Context, ensure};
use quorate_integration::sql::{TestSession, expect_sqlstate};
use quorate_integration::{ClusterOptions, Endpoint, binaries, driver, with_cluster};
use std::time::Duration;
use tokio::process::Command;

const PROGRAM_LIMIT: Duration = Duration::from_secs(120);

/// The steps without faults, on one cluster.
#[test]
fn a_server_has_databases_roles_and_extensions_and_takes_a_drop_back() {
    with_cluster(three_nodes(), async |cluster| {
        let app = cluster.nodes()[0].app();
        let (session, other) = (app.session().await?, app.with_database("other"));
        roles::reach_every_database(cluster).await.context("roles")?;
        roles::as_scripts_write_it(cluster).await.context("scripts")?;
        revoked::logins_end_behind_a_lock(cluster).await.context("revoked logins")?;
        roles::give_nothing_away(&app.session().await?).await?;
        rights::are_given_and_confined(cluster).await.context("rights")?;
        program(&app, "vacuumdb --all --analyze").await?;
        let dump = program(&app, "pg_dumpall --schema-only").await?;
        ensure!(dump.contains("CREATE DATABASE other") && !dump.contains("ROLE quorate"), "{dump}");
        databases::no_batch_is_cut_in_two(&app).await?;
        extensions::only_the_offered_are_created(&other).await.context("extensions")?;

        session.run("DROP DATABASE other WITH (FORCE)").await?;
        expect_sqlstate(other.connect().await, "3D000", "a dropped database")?;
        cluster.admin().await?.rows("UNDROP DATABASE demo.other").await?;
        expect(&other.session().await?, "SELECT name FROM office.towns", "Köln").await?;
        signals::carry_nothing_else(cluster).await.context("signals")
    });
}

fn three_nodes() -> ClusterOptions {
    ClusterOptions { nodes: 3, ..ClusterOptions::default() }
}

pub async fn expect(session: &TestSession, query: &str, value: &str) -> anyhow::Result<()> {
    let found = session.value(query).await.map_err(|error| anyhow::anyhow!("{query}: {error:?}"))?;
    ensure!(found.as_deref() == Some(value), "{query} gives {found:?}, not {value:?}");
    Ok(())
}

async fn refused(session: &TestSession, statement: &str, code: &str) -> anyhow::Result<String> {
    expect_sqlstate(session.rows(statement).await, code, statement)
}

pub fn login(port: &Endpoint, user: &str, password: &str) -> Endpoint {
    Endpoint { user: user.to_owned(), ..port.with_password(password) }
}

/// Runs one of PostgreSQL's programs, which must not complain, and returns its output.
async fn program(port: &Endpoint, line: &str) -> anyhow::Result<String> {
    let mut words = line.split(' ');
    let mut command = Command::new(binaries::postgres(words.next().context("a program")?)?);
    driver::without_defaults(&mut command);
    command.args(words).env("PGHOST", &port.host).env("PGPORT", port.port.to_string());
    command.env("PGUSER", &port.user).env("PGPASSWORD", &port.password);
    let output = driver::run(command, "", PROGRAM_LIMIT).await?;
    ensure!(output.success && !output.err.contains("ERROR"), "{line}: {output:?}");
    Ok(output.out)
}
