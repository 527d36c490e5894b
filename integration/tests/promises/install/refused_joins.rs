//! Mistakes with `init` and `join`: each gets a sentence that names it, and changes neither machine nor cluster.

use super::cluster_view::{eventually, lines, wait_members};
use anyhow::{Context, ensure};
use quorate_integration::machines::{TestMachine, with_machines};
use std::time::Duration;

struct Scene<'a> {
    founder: &'a TestMachine,
    member: &'a TestMachine,
    joiner: &'a TestMachine,
    token: String,
}

#[test]
#[ignore = "make test-all"]
fn mistakes_are_named_and_change_nothing() {
    with_machines(&["n1", "n2", "n3", "n4"], async |site| {
        site.install_package().await?;
        let (founder, member, joiner) = (site.machine("n1")?, site.machine("n2")?, site.machine("n3")?);
        let token = init(founder, "--name prod-1").await?;
        founder.run("sudo systemctl start quorate").await?;
        member.run(&format!("sudo quorate join {token} && sudo systemctl start quorate")).await?;
        wait_members(founder, &["n1", "n2"]).await?;

        let scene = Scene { founder, member, joiner, token };
        scene.wrong_tokens().await?;
        scene.closed_ports().await?;
        scene.wrong_clocks().await?;
        scene.refused(joiner, &scene.join("--node-name n2"), 1, &["n2", "--replace"]).await?;
        scene.refused(joiner, &scene.join("--replace n2"), 1, &["n2 is running"]).await?;
        scene.refused(founder, "sudo quorate init", 1, &["prod-1"]).await?;
        scene.refused(member, "sudo quorate init --name prod-2", 1, &["prod-1"]).await?;
        scene.half_finished_join().await?;

        // A new cluster would leave the first one with a node that never comes.
        let scene = Scene { joiner: site.machine("n4")?, ..scene };
        scene.interrupt_join().await?;
        scene.refused(scene.joiner, "sudo quorate init", 1, &["join"]).await
    });
}

/// Returns the first token.
async fn init(machine: &TestMachine, options: &str) -> anyhow::Result<String> {
    let reply = machine.run(&format!("sudo quorate init -o json {options}")).await?;
    let reply: serde_json::Value = serde_json::from_str(&reply)?;
    Ok(reply["token"].as_str().context("no token")?.to_owned())
}

impl Scene<'_> {
    fn join(&self, options: &str) -> String {
        format!("sudo quorate join {} {options}", self.token)
    }

    /// The files of `machine`, and the members. A running daemon changes its data directory by itself.
    async fn state(&self, machine: &TestMachine) -> anyhow::Result<(String, Vec<String>)> {
        let data = if machine.name == self.joiner.name { "/var/lib/quorate" } else { "" };
        let list = format!("sudo find /etc/quorate {data} -print -type f -exec sha256sum {{}} + | sort");
        let nodes = lines(self.founder, "SHOW NODES", &["node", "address", "membership"]).await?;
        Ok((machine.run(&list).await?, nodes))
    }

    /// The command ends with `code` and an error that has all the `words`.
    async fn refused(
        &self,
        machine: &TestMachine,
        command: &str,
        code: i32,
        words: &[&str],
    ) -> anyhow::Result<()> {
        let before = self.state(machine).await?;
        let outcome = machine.attempt(command).await?;
        eprintln!("{}$ {command}\n{}", machine.name, outcome.shown());
        ensure!(outcome.code == Some(code), "the exit code is {:?}, not {code}", outcome.code);
        let error = outcome.stderr.split_once("error: ").context("no error")?.1.to_lowercase();
        ensure!(words.iter().all(|word| error.contains(word)), "the error does not say {words:?}");
        let after = self.state(machine).await?;
        ensure!(after == before, "the refusal changed {before:#?} to {after:#?}");
        Ok(())
    }

    async fn wrong_tokens(&self) -> anyhow::Result<()> {
        let refused = async |token: &str, word| {
            self.refused(self.joiner, &format!("sudo quorate join {token}"), 1, &[word]).await
        };
        let create =
            async |options: &str| self.founder.run(&format!("sudo quorate token create {options}")).await;
        let ids = async || lines(self.founder, "SHOW TOKENS", &["id"]).await;

        let known = ids().await?;
        let revoked = create("").await?;
        let id =
            ids().await?.into_iter().find(|id| !known.contains(id)).context("the new token is not listed")?;
        self.founder.run(&format!("sudo quorate token revoke {id}")).await?;
        refused(&revoked, "revoked").await?;

        let expired = create("--valid 1s").await?;
        tokio::time::sleep(Duration::from_secs(2)).await;
        refused(&expired, "expired").await?;

        refused(&self.token[..self.token.len() / 2], "token").await?;

        // Another cluster once had this address.
        let elsewhere = "--config /srv/other/node.toml --data-dir /srv/other-data --run-dir /run/other";
        let foreign = init(self.joiner, &format!("--name other {elsewhere}")).await?;
        refused(&foreign.replace(&self.joiner.address(), &self.founder.address()), "another cluster").await?;

        let (start, _) = self.token.rsplit_once('.').context("a token has parts")?;
        let (_, secret) = foreign.rsplit_once('.').context("a token has parts")?;
        refused(&format!("{start}.{secret}"), "token").await
    }

    /// Closes the peer port in each direction between the joiner and a member that the token does not name.
    async fn closed_ports(&self) -> anyhow::Result<()> {
        for (closed, other) in [(self.joiner, self.member), (self.member, self.joiner)] {
            for protocol in ["tcp", "udp"] {
                let rule = format!("ip saddr {} {protocol} dport 6632 counter drop", other.address());
                let table = format!(
                    "table ip closed {{ chain in {{ type filter hook input priority 0; {rule}; }}; }}"
                );
                closed.run(&format!("echo '{table}' | sudo nft -f -")).await?;
                self.refused(self.joiner, &self.join(""), 1, &[protocol, "6632", "n2"]).await?;
                let counted =
                    closed.run("sudo nft list table ip closed; sudo nft delete table ip closed").await?;
                ensure!(!counted.contains("packets 0 "), "nothing was dropped: {counted}");
            }
        }
        Ok(())
    }

    async fn wrong_clocks(&self) -> anyhow::Result<()> {
        // Two years make every certificate look expired or not yet valid.
        for offset in ["+5m", "-5m", "+2y", "-2y"] {
            let shifted = format!("sudo DONT_FAKE_MONOTONIC=1 faketime -f {offset}");
            let seconds =
                self.joiner.run(&format!("echo $(( $({shifted} date +%s) - $(date +%s) ))")).await?;
            ensure!(seconds.parse::<i64>()?.abs() > 200, "the clock is off by only {seconds} s");
            self.refused(self.joiner, &self.join("").replacen("sudo", &shifted, 1), 1, &["clock"]).await?;
        }
        Ok(())
    }

    async fn interrupt_join(&self) -> anyhow::Result<()> {
        let dying = self.join("").replacen("sudo", "sudo FAILPOINTS=join::after_admission=return", 1);
        ensure!(self.joiner.attempt(&dying).await?.code != Some(0), "the join did not die");
        self.joiner
            .run("sudo test -e /etc/quorate/node.toml.unfinished -a ! -e /etc/quorate/node.toml")
            .await?;
        eventually("the cluster has admitted the node", async || {
            let nodes = lines(self.founder, "SHOW NODES", &["node", "membership"]).await?;
            ensure!(nodes.iter().any(|line| *line == format!("{} joining", self.joiner.name)), "{nodes:?}");
            Ok(())
        })
        .await
    }

    async fn half_finished_join(&self) -> anyhow::Result<()> {
        self.interrupt_join().await?;
        self.refused(self.joiner, "sudo quorate node", 78, &["unfinished", "join"]).await?;

        let finished = self.joiner.attempt(&self.join("")).await?.succeeded()?.shown();
        eprintln!("{finished}");
        ensure!(finished.contains("finish"), "the join does not say that it finishes an earlier one");
        self.joiner
            .run("sudo grep -qx 'id = 3' /etc/quorate/node.toml; sudo systemctl start quorate")
            .await?;
        wait_members(self.founder, &["n1", "n2", "n3"]).await
    }
}
