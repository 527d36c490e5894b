//! `init`, `join` and the manual's commands as plain processes, which need neither root nor machines.

use crate::membership::refused;
use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::joined::{JoinedCluster, with_joined};
use quorate_integration::machines::{ManualBlock, ManualPage};
use quorate_integration::{binaries, driver};
use tokio::process::Command;

#[test]
fn init_and_join_form_a_cluster_that_understands_the_manual() {
    with_joined("", async |cluster| {
        mistakes_change_nothing(cluster).await?;
        cluster.add(4).await?;
        cluster.node(4).app().session().await?.run("CREATE TABLE kept ()").await?;
        for page in ["install.md", "upgrade.md", "maintenance.md", "disaster-recovery.md"] {
            is_understood(cluster, &ManualPage::read(page)?).await.context(page)?;
        }
        Ok(())
    });
}

async fn mistakes_change_nothing(cluster: &JoinedCluster) -> anyhow::Result<()> {
    let (admin, token) = (cluster.admin(1).await?, &cluster.token);
    let revoked = admin.rows("CREATE TOKEN").await?.remove(0);
    ensure!(cluster.run(1, &["token", "revoke", &revoked.text("id")?]).await?.success);
    let members = async || anyhow::Ok(Vec::from_iter(admin.nodes().await?.into_iter().map(|node| node.node)));
    let before = (members().await?, std::fs::read(cluster.node(1).config)?);
    for (token, option, name, why) in [
        (&*revoked.text("token")?, "--node-name", "m4", "revoked"),
        (&token[..token.len() / 2], "--node-name", "m4", "token"),
        (token, "--node-name", "m2", "--replace"),
        (token, "--replace", "m2", "m2 is running"),
    ] {
        refused(cluster.enrol(4, &["join", token, option, name]).await?, 1, why)?;
        ensure!(!cluster.home(4).join("tls").exists() && !cluster.node(4).config.exists(), "files are left");
    }
    refused(cluster.enrol(1, &["init", "--node-name", "m1"]).await?, 1, "test-1")?;
    ensure!(
        (members().await?, std::fs::read(cluster.node(1).config)?) == before,
        "a refusal changed something"
    );
    Ok(())
}

/// Has the page's statements and `quorate` commands parsed, and runs none.
async fn is_understood(cluster: &JoinedCluster, page: &ManualPage) -> anyhow::Result<()> {
    let (admin, mut parsed) = (cluster.admin(1).await?, 0);
    ensure!(admin.columns("SHOW NODEZ").await.is_err(), "a statement is not parsed when it is prepared");
    ensure!(parse_command("nodes --no-such-option").await.is_err(), "--help hides a wrong option");
    for block in page.blocks() {
        match block {
            ManualBlock::Sql(statements) => {
                for statement in statements {
                    admin.columns(statement).await?;
                }
            }
            ManualBlock::Console(commands) => {
                let lines = commands.iter().map(|command| command.line.trim_start_matches("sudo "));
                for arguments in lines.filter_map(|line| line.strip_prefix("quorate ")) {
                    parse_command(arguments).await?;
                    parsed += 1;
                }
            }
            ManualBlock::Toml(_) | ManualBlock::Script(_) => {}
        }
    }
    ensure!(parsed > 0, "the page has no command");
    Ok(())
}

/// xargs undoes the quotes as a shell would. `--help` ends the command once the arguments before it are accepted.
async fn parse_command(arguments: &str) -> anyhow::Result<()> {
    let mut command = Command::new("xargs");
    command.arg(binaries::quorate()?);
    let output = driver::run(command, &format!("{arguments} --help"), HEAL_LIMIT).await?;
    ensure!(output.success && output.out.contains("Usage:"), "quorate {arguments}: {}", output.err);
    Ok(())
}
