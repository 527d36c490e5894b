//! An import reads the extensions' catalogs many times, also while writers wait, and PostGIS has about 1,000 members.

use super::session::DriverSession;
use super::test_server::TestServer;
use super::{extension_members, extension_tables};

const MEMBERS: u64 = 500;
/// A query that reads the catalog again for each member needs over 1,000.
const MAX_ROWS_PER_MEMBER: u64 = 200;

/// How many rows of the catalogs the session reads for `work`.
async fn rows_read(session: &DriverSession, work: impl Future<Output = ()>) -> u64 {
    const SO_FAR: &str = "SELECT sum(seq_tup_read + coalesce(idx_tup_fetch, 0)) FROM pg_stat_xact_sys_tables";
    session.run("BEGIN").await.unwrap();
    let before: u64 = session.row(SO_FAR).await.unwrap();
    work.await;
    let after: u64 = session.row(SO_FAR).await.unwrap();
    session.run("ROLLBACK").await.unwrap();
    after - before
}

#[tokio::test]
async fn the_catalog_is_not_read_again_for_each_member_of_an_extension() {
    for major in [15, 18] {
        let server = TestServer::start(major);
        let script = format!(
            "CREATE EXTENSION citext; CREATE TABLE member (); ALTER EXTENSION citext ADD TABLE member;
            SELECT format('CREATE FUNCTION f%s() RETURNS int RETURN 1; ALTER EXTENSION citext ADD FUNCTION f%1$s', n)
                FROM generate_series(1, {MEMBERS}) n \\gexec
            ANALYZE"
        );
        server.psql(major, &script);
        let session = server.session("postgres").await;
        let list = async { assert_eq!(extension_tables::list(&session).await.unwrap().len(), 1) };
        let carry = async { extension_members::carry(&session, &session).await.unwrap() };
        let counts = [rows_read(&session, list).await, rows_read(&session, carry).await];
        let expected = MEMBERS..MEMBERS * MAX_ROWS_PER_MEMBER;
        assert!(counts.iter().all(|rows| expected.contains(rows)), "PostgreSQL {major} read {counts:?} rows");
    }
}
