//! Promise: `quorate apply` makes tenants what their unit says, and each migration takes effect once.

mod layouts;
mod rollouts;

use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::driver::{self, ProgramOutput};
use quorate_integration::{
    AdminClient, Cluster, ClusterOptions, Endpoint, binaries, nemesis, size, with_cluster,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A copy of the repository's example.
struct Example {
    folder: PathBuf,
    admin_port: u16,
}

impl Example {
    fn copy(cluster: &Cluster) -> anyhow::Result<Example> {
        let (from, folder) = (binaries::sources().join("../examples/shop"), cluster.directory().join("shop"));
        ensure!(std::process::Command::new("cp").arg("-r").arg(from).arg(&folder).status()?.success());
        Ok(Example { folder, admin_port: cluster.nodes()[0].admin })
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> anyhow::Result<()> {
        Ok(std::fs::write(self.folder.join(name), content)?)
    }

    fn edit(&self, name: &str, old: &str, new: &str) -> anyhow::Result<()> {
        let text = std::fs::read_to_string(self.folder.join(name))?;
        ensure!(text.contains(old), "{name} has no {old:?}");
        self.write(name, text.replace(old, new))
    }

    async fn run_within(&self, command: &str, limit: Duration) -> anyhow::Result<ProgramOutput> {
        let line = format!("{command} {0}/shop.toml --tenants {0}/tenants.csv", self.folder.display());
        driver::quorate(self.admin_port, &line, limit).await
    }

    async fn run(&self, command: &str) -> anyhow::Result<ProgramOutput> {
        let output = self.run_within(command, 2 * HEAL_LIMIT).await?;
        eprintln!("{}", output.err);
        ensure!(output.success, "{command}: {output:?}");
        Ok(output)
    }

    async fn refused(&self, command: &str, words: &str) -> anyhow::Result<()> {
        let output = self.run_within(command, HEAL_LIMIT).await?;
        ensure!(!output.success && output.err.contains(words), "{command}: {output:?}");
        Ok(())
    }

    async fn expect_empty_plan(&self) -> anyhow::Result<()> {
        let plan = self.run("plan").await?.out;
        ensure!(plan.is_empty(), "{plan}");
        Ok(())
    }
}

/// With the last password that was shown.
fn login(cluster: &Cluster, shown: &str, server: &str, role: &str) -> anyhow::Result<Endpoint> {
    let password = shown.lines().rev().find_map(|line| line.strip_prefix(&format!("{server},{role},")));
    Ok(Endpoint::new(
        cluster.nodes()[1].client,
        &format!("{role}@{server}"),
        password.context("no password was shown")?,
        "app",
    ))
}

fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{}", text.replace('\n', "\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect()
}

async fn versions(admin: &AdminClient) -> anyhow::Result<Vec<String>> {
    let rows = admin.rows("SHOW UNITS").await?;
    rows.iter()
        .map(|row| {
            Ok(["server", "purpose", "version", "pending"].map(|column| row.text(column).unwrap()).join(" "))
        })
        .collect()
}

#[test]
fn the_example_is_applied_migrated_and_removed() {
    const HOSTILE: &str = r"O'Neil\'); DROP TABLE shop; -- {tenant} :'tenant'";
    with_cluster(ClusterOptions { nodes: 3, ..ClusterOptions::default() }, async |cluster| {
        let (example, admin) = (Example::copy(cluster)?, cluster.admin().await?);
        ensure!(example.run("plan").await?.out.contains("CREATE DATABASE \"shop-cycles\".\"app\""));
        example.write(
            "tenants.csv",
            utf16(&format!(
                "Our shops;;\n\nTenant;Company;STAGE\nacme;\"{HOSTILE}\";production\n;;\nbakery;;\n"
            )),
        )?;
        let shown = example.run("apply").await?.out;
        ensure!(shown.lines().count() == 7, "{shown}");
        let web = login(cluster, &shown, "shop-acme", "web")?.session().await?;
        ensure!(web.value("SELECT company FROM shop").await?.as_deref() == Some(HOSTILE));
        web.run("INSERT INTO orders (product) VALUES (1)").await?;
        let report = login(cluster, &shown, "shop-bakery", "report")?.session().await?;
        ensure!(report.value("SELECT count(*) FROM orders").await?.as_deref() == Some("0"));
        ensure!(report.run("DELETE FROM orders").await.is_err());

        // Neither a file that Windows has saved nor a plan wakes a tenant.
        admin.rows_within("SLEEP DATABASE \"shop-bakery\".app", HEAL_LIMIT).await?;
        example.write(
            "migrations/2_orders.sql",
            utf16(&std::fs::read_to_string(example.folder.join("migrations/2_orders.sql"))?),
        )?;
        example.expect_empty_plan().await?;
        ensure!(admin.database("shop-bakery.app").await?.row.phase == "asleep");

        // A folder that its tool would read otherwise is refused before anything runs.
        std::fs::create_dir(example.folder.join("migrations/3_diesel"))?;
        for (name, text, words) in [
            ("3_both.sql", "-- +migrate Up\nSELECT 1;\n-- +migrate Down\nDELETE FROM orders;", "line 3"),
            ("U2__orders.sql", "DELETE FROM orders;", "this file is named as one that undoes"),
            ("3_diesel/up.sql", "CREATE TABLE customers ();", "this file is in a subfolder"),
        ] {
            let path = format!("migrations/{name}");
            example.write(&path, text)?;
            for command in ["apply", "plan"] {
                example.refused(command, &format!("{path}: {words}")).await?;
            }
            std::fs::remove_file(example.folder.join(path))?;
        }
        ensure!(web.value("SELECT count(*) FROM orders").await?.as_deref() == Some("1"));

        // It fails for the first tenant only, and the second is not begun.
        example.write(
            "migrations/10_note.sql",
            "CREATE TABLE notes ();\nALTER TABLE orders ADD note text NOT NULL;",
        )?;
        example.edit("shop.toml", "version = 2", "version = 3")?;
        example.refused("apply", "10_note.sql line 2").await?;
        let found = versions(&admin).await?;
        ensure!(found == ["shop-acme production 2 3", "shop-bakery trial 2 "], "{found:?}");
        rollouts::a_failure_is_kept_and_can_be_skipped(&example, cluster).await?;
        web.run("DELETE FROM orders").await?;
        example.edit("shop.toml", "report = {", "report = { absent = true,")?;
        example.refused("apply", "--allow-drop").await?;
        example.edit("shop.toml", "absent = true,", "")?;
        ensure!(example.run("apply").await?.out.is_empty(), "a password was shown again");
        ensure!(report.value("SELECT count(note) FROM orders").await?.as_deref() == Some("0"));
        example.expect_empty_plan().await?;
        rollouts::a_migration_gives_way_and_names_its_blocker(&example, cluster, &shown).await?;
        example.edit("shop.toml", "report = {", "report = { absent = true,")?;
        example.edit("shop.toml", "check =", "connect = []\ncheck =")?;
        let line = format!("apply {}/shop.toml tenant=bakery --allow-drop", example.folder.display());
        let dropped = driver::quorate(example.admin_port, &line, HEAL_LIMIT).await?;
        ensure!(dropped.success, "{dropped:?}");
        for role in ["report", "web"] {
            ensure!(login(cluster, &shown, "shop-bakery", role)?.connect().await.is_err(), "{role} logs in");
        }
        example.edit("shop.toml", "absent = true,", "")?;
        example.edit("migrations/1_tables.sql", "cents", "pence")?;
        example.refused("apply", "1_tables.sql has changed since it ran").await?;
        rollouts::a_plan_names_a_changed_migration(&example).await?;

        let destroy = async |line| driver::quorate(example.admin_port, line, HEAL_LIMIT).await;
        ensure!(
            !destroy("destroy shop-acme").await?.success
                && !destroy("destroy demo --allow-drop").await?.success
        );
        let removed = destroy("destroy shop-acme --allow-drop").await?;
        ensure!(removed.success && versions(&admin).await? == ["shop-bakery trial 3 "], "{removed:?}");

        layouts::each_runs_as_its_tool_runs_it(cluster).await?;
        layouts::an_existing_server_is_adopted(cluster).await
    });
}

fn lines_of(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

#[test]
#[ignore = "make test-all"]
fn each_migration_takes_effect_once_whatever_is_killed() {
    const MIGRATIONS: usize = 30;
    let seed = size::seed();
    eprintln!("QUORATE_SEED={seed}");
    with_cluster(
        ClusterOptions { nodes: 3, limit: Some(Duration::from_secs(600)), ..ClusterOptions::default() },
        async |cluster| {
            let (example, mut random) = (Example::copy(cluster)?, StdRng::seed_from_u64(seed));
            example.write("migrations/3_runs.sql", "CREATE TABLE runs (n int);")?;
            for n in 0..MIGRATIONS {
                example.write(
                    &format!("migrations/{}_run.sql", n + 4),
                    format!("INSERT INTO runs VALUES ({n}); SELECT pg_sleep(0.2);"),
                )?;
            }
            let (passwords, mut kills, mut primaries) = (example.folder.join("passwords.csv"), 0, 0);
            let apply = format!("apply --passwords {}", passwords.display());
            let (admin, names) = (cluster.admin().await?, ["shop-acme", "shop-bakery", "shop-cycles"]);
            loop {
                // The limit kills the command. It grows, so that a slow machine also gets through a whole run.
                let limit = Duration::from_millis(random.random_range(50..2_000 + 50 * kills));
                match example.run_within(&apply, limit).await {
                    Ok(output) if output.success => break,
                    Ok(output) => anyhow::bail!("a run has failed by itself: {output:?}"),
                    Err(error) => ensure!(error.is::<tokio::time::error::Elapsed>(), error),
                }
                kills += 1;
                ensure!(kills < 200, "{:?}", example.run(&apply).await);
                let replicas = admin.replicas().await?;
                let primary = replicas.iter().rfind(|replica| {
                    replica.server != "demo" && replica.is_primary() && replica.is_healthy()
                });
                if let Some(primary) = primary.filter(|_| kills % 4 == 0) {
                    nemesis::kill_postmaster(primary)?;
                    primaries += 1;
                }
            }
            ensure!(primaries > 0, "{kills} runs were killed, but no primary");
            example.expect_empty_plan().await?;

            // Two runs at once.
            example.write(
                "migrations/99_last.sql",
                format!("INSERT INTO runs VALUES ({MIGRATIONS}); SELECT pg_sleep(1);"),
            )?;
            example.write("tenants.csv", "tenant\nnew\nacme\nbakery\ncycles\n")?;
            tokio::try_join!(example.run(&apply), example.run(&apply))?;
            for server in names.into_iter().chain(["shop-new"]) {
                let owner = login(cluster, &lines_of(&passwords), server, "owner")?.session().await?;
                let counts = owner.value("SELECT concat_ws(' ', count(*), count(DISTINCT n), (SELECT count(*) FROM products)) FROM runs").await?;
                ensure!(
                    counts == Some(format!("{0} {0} 1", MIGRATIONS + 1)),
                    "{server}, after {kills} kills: {counts:?}"
                );
                login(cluster, &lines_of(&passwords), server, "web")?.session().await?;
            }
            Ok(())
        },
    );
}
