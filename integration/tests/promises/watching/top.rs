//! `quorate top` and the lists in a real terminal of 80 columns.

use anyhow::ensure;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::{Cluster, binaries, driver, wait};

pub async fn in_a_terminal(cluster: &Cluster) -> anyhow::Result<()> {
    let Ok(program) = binaries::system("tmux") else {
        eprintln!("top in a terminal is left out: run scripts/setup --drivers");
        return Ok(());
    };
    let tmux = async |args: &[&str]| {
        let mut command = tokio::process::Command::new(&program);
        command.args(["-u", "-f", "/dev/null", "-S"]).arg(cluster.directory().join("tmux")).args(args);
        let said = driver::run(command, "", HEAL_LIMIT).await?;
        ensure!(said.success, "{said:?}");
        Ok(said.out)
    };
    let shows = async |what: &str, holds: &dyn Fn(&str) -> bool| {
        wait::until(what, HEAL_LIMIT, async || {
            let screen = tmux(&["capture-pane", "-p"]).await?;
            Ok(if holds(&screen) { Ok(()) } else { Err(screen) })
        })
        .await
    };
    let top = format!("{} top --url {}", binaries::quorate()?.display(), cluster.admin_url);
    tmux(&["new-session", "-d", "-x", "80", "-y", "24", &format!("{top}; echo ended with $?; read line")])
        .await?;
    let session = cluster.node("n3")?.app().session().await?;
    let load = async {
        loop {
            session.run("SELECT pg_sleep(0.03)").await?;
        }
    };
    let keys = async {
        let is_busy = |line: &str| {
            line.starts_with(">demo.app") && line.split_whitespace().nth(2).is_some_and(|p99| p99 != "-")
        };
        shows("transactions", &|screen| screen.contains("TX/S↓") && screen.lines().any(is_busy)).await?;
        tmux(&["send-keys", "2", "R", "/", "n", "4", "Enter"]).await?;
        shows("one node", &|screen| {
            screen.contains("NODE↓") && screen.contains(">n4") && !screen.contains(" n2  ")
        })
        .await?;
        tmux(&["send-keys", "q"]).await?;
        shows("its end", &|screen| screen.trim() == "ended with 0").await?;
        for list in ["nodes", "databases", "replicas", "events"] {
            let line =
                format!("{} {list} --url {}; read line", binaries::quorate()?.display(), cluster.admin_url);
            tmux(&["new-session", "-d", "-s", list, "-x", "80", "-y", "200", &line]).await?;
            // -J joins what the terminal has wrapped.
            let fits = |screen: &str| {
                screen.contains("-o wide") && screen.lines().all(|line| line.trim_end().chars().count() <= 80)
            };
            wait::until(list, HEAL_LIMIT, async || {
                tmux(&["capture-pane", "-p", "-J", "-t", list])
                    .await
                    .map(|screen| if fits(&screen) { Ok(()) } else { Err(screen) })
            })
            .await?;
        }
        Ok(())
    };
    let outcome = tokio::select! { failed = load => failed, pressed = keys => pressed };
    tmux(&["kill-server"]).await?;
    outcome
}
