//! The page for hand-made files: its certificates and `peers` form a cluster, which can later admit machines by token.

use super::cluster_view::{eventually, wait_members};
use anyhow::bail;
use futures::future::try_join_all;
use quorate_integration::machines::{ManualBlock, ManualPage, with_machines};

#[test]
#[ignore = "make test-all"]
fn a_hand_made_cluster_learns_to_admit_machines() {
    with_machines(&["n1", "n2", "n3", "n4"], async |site| {
        let mut page = ManualPage::read("install-by-hand.md")?;
        let blocks = (page.take("Create certificates and secrets")?, page.take("Configure")?);
        let (ManualBlock::Script(script), ManualBlock::Toml(first)) = blocks else { bail!("{blocks:?}") };
        page.verify_all_taken()?;
        site.install_package().await?;

        let (n1, n4) = (site.machine("n1")?, site.machine("n4")?);
        n1.run(&script).await?;
        for (machine, id) in site.machines().iter().zip(1..=3) {
            machine.put("files", n1.run(&format!("tar -cC n{id} . | base64")).await?.as_bytes())?;
            machine.put("node.toml", adapted(&first, id).as_bytes())?;
            machine.run("base64 -d files | sudo tar -xC /etc/quorate --no-same-owner; sudo cp node.toml /etc/quorate").await?;
        }
        try_join_all(site.machines()[..3].iter().map(|machine| machine.run("sudo systemctl start quorate")))
            .await?;
        wait_members(n1, &["n1", "n2", "n3"]).await?;

        n1.run("sudo install -m 600 ca.key /etc/quorate/tls/").await?;
        let n2 = site.machine("n2")?;
        eventually("the key reaches another voter", async || {
            n2.run("sudo test -s /etc/quorate/tls/ca.key").await
        })
        .await?;
        let token = n2.run("sudo quorate token create").await?;
        n4.run(&format!("sudo quorate join {token} && sudo systemctl start quorate")).await?;
        wait_members(n1, &["n1", "n2", "n3", "n4"]).await
    });
}

/// The first machine's file for another one. The list of peers stays.
fn adapted(first: &str, id: u32) -> String {
    let adapt = |line: &str| match line.starts_with('{') {
        true => format!("{line}\n"),
        false => ["id = ", "\"n", "rack", "ud", "10.0.0."].iter().fold(format!("{line}\n"), |line, start| {
            line.replace(&format!("{start}1"), &format!("{start}{id}"))
        }),
    };
    first.lines().map(adapt).collect()
}
