//! An import that the previous release begins and this one finishes.

use super::online::{CHANGES, UNFOLLOWED, has_the_changes, import_of, ledger_on};
use super::{LIMIT, plain, psql, quorate, says};
use crate::applications::{expect, login};
use crate::upgrade::previous_quorate;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::plain_postgres::PlainCluster;
use quorate_integration::sql::expect_sqlstate;
use quorate_integration::{Cluster, Ledger};

pub struct PreviousImport {
    source: PlainCluster,
    ledger: Ledger,
}

impl PreviousImport {
    pub async fn begin(cluster: &Cluster) -> anyhow::Result<PreviousImport> {
        let source = plain(None).await?;
        let (import, _) = import_of(cluster, &source);
        psql(&source.url(), UNFOLLOWED).await?;
        source.sql("postgres", "CREATE ROLE leaver LOGIN PASSWORD 'p'")?;
        let ledger = ledger_on(&[source.endpoint()]).await?;
        says(&previous_quorate(cluster, &import, LIMIT).await?, &["follow it until"])?;
        Ok(PreviousImport { source, ledger })
    }

    pub async fn finish(self, cluster: &Cluster) -> anyhow::Result<()> {
        let PreviousImport { source, ledger } = self;
        let (import, copy) = import_of(cluster, &source);
        cluster.wait_healthy("acme.app", 3, HEAL_LIMIT).await?;
        psql(&source.url(), CHANGES).await?;
        psql(&source.url(), "CREATE TABLE added (id int PRIMARY KEY); INSERT INTO added VALUES (7)").await?;
        // Release 0.9 has not recorded which roles it made, so one that the source has dropped is only named.
        source.sql("postgres", "DROP ROLE leaver")?;
        let cutover = format!("{import} --cutover");
        says(&quorate(cluster, &cutover).await?, &["role leaver: only the copy has it"])?;
        let admin = cluster.admin().await?;
        admin.rows("ALTER SERVER acme PASSWORD 'x'").await?;
        login(&copy, "acme_admin@acme", "x")
            .with_database("postgres")
            .session()
            .await?
            .run("DROP ROLE leaver")
            .await?;

        says(&quorate(cluster, &cutover).await?, &["stays closed"])?;
        ledger.end(&copy).await?.verify()?;
        has_the_changes(&copy).await?;
        expect(&copy.session().await?, "TABLE added", "7").await?;
        expect_sqlstate(login(&copy, "leaver@acme", "p").connect().await, "28P01", "a dropped login")
            .map(drop)
    }
}
