//! The database `postgres`, and the statements and programs that create, list, alter and drop the others.

use super::{expect, login, program, refused, three_nodes};
use anyhow::ensure;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::sessions::program::{ProgramMessage, Segment};
use quorate_integration::sessions::wire::WireClient;
use quorate_integration::sql::{TestSession, expect_sqlstate};
use quorate_integration::{Cluster, Endpoint, copies, nemesis, with_cluster};

const LIST: &str = "SELECT string_agg(datname || ' ' || pg_get_userbyid(datdba), ', ' ORDER BY datname) \
    FROM pg_database WHERE datdba <> 10";
const LETTERS: &str = r"SELECT upper('ä') = 'Ä' AND 'Ä' ILIKE 'ä' AND 'Zoë' ~ '^\w+$'
    AND to_tsvector('simple', 'ÜBER') @@ to_tsquery('simple', 'über')";
const SORTED: &str = "SELECT string_agg(word, '' ORDER BY word) FROM unnest('{z,ä,B,a}'::text[]) word";

#[test]
#[ignore = "make test-all"]
fn the_admin_login_manages_its_databases_by_sql() {
    with_cluster(three_nodes(), async |cluster| {
        let (app, admin) = (cluster.nodes()[0].app(), cluster.admin().await?);
        let server = app.with_database("postgres");
        expect_sqlstate(server.with_password("guess").connect().await, "28P01", "a stranger")?;
        ensure!(admin.databases().await?.len() == 1, "a stranger had a database made");
        let elsewhere = cluster.nodes()[1].app().with_database("postgres");
        let (session, second) = tokio::try_join!(server.session(), elsewhere.session())?;
        expect(&second, "SELECT current_database()", "postgres").await?;
        expect(&session, LIST, "app demo, postgres demo").await?;
        expect(&app.session().await?, LETTERS, "t").await?;
        expect(&session, SORTED, "Bazä").await?;

        program(&app, "createdb Shop").await?;
        program(&app, "pgbench -i -q Shop").await?;
        ensure!(program(&app, "psql -X -l").await?.contains("Shop"), "psql does not list it");
        refusals(cluster, &session).await?;
        no_batch_is_cut_in_two(&app).await?;
        copy_and_alter(&app, &session).await?;

        // In the extended protocol, and through a failover of the database that takes the statements.
        let create = "CREATE DATABASE german LOCALE_PROVIDER icu LOCALE 'de-DE' TEMPLATE template0";
        let create = second.client.prepare(create).await?;
        let before = cluster.wait_healthy("demo.postgres", 3, HEAL_LIMIT).await?;
        nemesis::kill_postmaster(before.primary()?)?;
        cluster.wait_failover("demo.postgres", &before.primary()?.node, HEAL_LIMIT).await?;
        second.client.execute(&create, &[]).await?;
        expect(&app.with_database("german").session().await?, SORTED, "aäBz").await?;
        expect_sqlstate(second.client.execute(&create, &[]).await, "42P04", "the same again")?;
        let after = cluster.wait_healthy("demo.postgres", 3, HEAL_LIMIT).await?;
        ensure!(after.replicas.iter().any(|r| r.replica == before.primary().unwrap().replica), "not rewound");
        ensure!(
            copies::query(after.primary()?, "postgres", "SELECT (to_regnamespace('quorate') IS NULL)::text")
                .await?
                == "true"
        );

        let session = server.session().await?;
        let user = app.with_database("german").session().await?;
        refused(&session, "DROP DATABASE german", "55006").await?;
        session.run("DROP DATABASE german WITH (FORCE)").await?;
        user.wait_end(HEAL_LIMIT).await?;
        program(&app, "dropdb --if-exists german").await?;
        program(&app, "dropdb Shop").await?;
        expect(&session, LIST, "app demo, postgres demo, second max").await
    });
}

async fn refusals(cluster: &Cluster, session: &TestSession) -> anyhow::Result<()> {
    for (statement, code) in [
        ("CREATE DATABASE app", "42P04"),
        ("CREATE DATABASE \"a.b\"", "42602"),
        ("CREATE DATABASE x y z", "42601"),
        ("CREATE DATABASE x OWNER nobody", "42704"),
        ("CREATE DATABASE x LOCALE 'xx_XX.UTF-8'", "42809"),
        ("CREATE DATABASE x ENCODING 'nonsense'", "22023"),
        ("CREATE DATABASE x TEMPLATE nothing", "3D000"),
        ("DROP DATABASE nothing", "3D000"),
        ("DROP DATABASE postgres", "42501"),
        ("SELECT 1; DROP DATABASE app", "25001"),
    ] {
        refused(session, statement, code).await?;
    }
    for (begin, code, end) in
        [("BEGIN", "25001", "ROLLBACK"), ("SET default_transaction_read_only = on", "25006", "RESET ALL")]
    {
        session.run(begin).await?;
        refused(session, "DROP DATABASE app", code).await?;
        session.run(end).await?;
    }
    let admin = cluster.admin().await?;
    admin.rows("ALTER SERVER demo SET max_databases = 2").await?;
    refused(session, "CREATE DATABASE x", "53400").await?;
    admin.rows("ALTER SERVER demo RESET max_databases").await?;
    session.run("DO $$ BEGIN REVOKE CONNECT ON DATABASE app FROM PUBLIC; END $$").await?;
    let may_connect = "SELECT has_database_privilege('public', 'app', 'CONNECT')";
    let (app, limit) = (cluster.nodes()[0].app().session().await?, quorate_integration::cluster::HEAL_LIMIT);
    quorate_integration::wait::until("it takes effect there", limit, async || {
        Ok(expect(&app, may_connect, "f").await)
    })
    .await?;
    expect(session, LIST, "Shop demo, app demo, postgres demo").await
}

pub async fn no_batch_is_cut_in_two(app: &Endpoint) -> anyhow::Result<()> {
    let messages = ["CREATE TABLE half ()", "DROP DATABASE nothing"].map(|text| {
        let parse = ProgramMessage::Parse { name: String::new(), text: text.to_owned() };
        [
            parse,
            ProgramMessage::Bind { name: String::new(), values: Vec::new(), is_binary: false },
            ProgramMessage::Execute,
        ]
    });
    let replies = WireClient::connect(app, &[]).await?.exchange(&[Segment::batch(messages.concat())]).await?;
    ensure!(replies[0].problem().is_some_and(|error| error.code == "25001"), "{replies:?}");
    expect(&app.session().await?, "SELECT to_regclass('half') IS NULL", "t").await
}

async fn copy_and_alter(app: &Endpoint, session: &TestSession) -> anyhow::Result<()> {
    session.run("CREATE USER max PASSWORD 'max'").await?;
    // A prepared transaction is no part of a copy, and outlasts a change of name.
    let prepare = async |database| {
        let session = app.with_database(database).session().await?;
        session.run("BEGIN; CREATE TABLE pending (); PREPARE TRANSACTION 'waits'").await
    };
    prepare("Shop").await?;
    session.run("GRANT max TO demo").await?;
    session.run("ALTER DATABASE \"Shop\" SET role = max").await?;
    session.run("CREATE DATABASE copy TEMPLATE \"Shop\" CONNECTION LIMIT 50").await?;
    session.run("REVOKE max FROM demo").await?;
    prepare("copy").await?;
    session.run("ALTER DATABASE copy SET work_mem = '7MB'").await?;
    session.run("ALTER DATABASE copy RENAME TO second").await?;
    session.run("ALTER DATABASE second OWNER TO demo").await?;
    session.run("ALTER DATABASE second OWNER TO max").await?;
    expect(session, "SELECT datconnlimit FROM pg_database WHERE datname = 'second'", "50").await?;
    let second = app.with_database("second");
    second.session().await?.run("COMMIT PREPARED 'waits'").await?;
    expect(&second.session().await?, "SELECT count(*) FROM pgbench_accounts", "100000").await?;
    let max = login(&second, "max", "max").session().await?;
    expect(&max, "SELECT current_database() || current_setting('work_mem')", "second7MB").await?;
    max.run("CREATE TABLE mine ()").await?;
    let admin = second.session().await?;
    admin.run("TABLE mine; ALTER DATABASE second RESET work_mem").await?;
    refused(&admin, "DROP DATABASE second", "55006").await?;
    refused(&max, "DROP DATABASE app", "42501").await?;
    ensure!(session.take_notices().is_empty(), "there were warnings");
    Ok(())
}
