//! A source can be named in libpq's ways, and PostgreSQL's programs need no root for any of them.

use super::{LIMIT, plain, says, socket_url};
use anyhow::{Context, ensure};
use quorate_integration::plain_postgres::run;
use quorate_integration::{AdminClient, ClusterOptions, binaries, driver, with_cluster};
use std::time::Duration;
use tokio::process::Command;

const CA: &str = "sslrootcert=ca.crt";
const MD5: &str = "--accept=password of by_md5";
const WORKS: &str = "No obstacle";

#[test]
#[ignore = "make test-all"]
fn a_source_is_reached_as_by_libpq() {
    // Each login that works tries the schema, for which two databases are created.
    let limit = Some(Duration::from_secs(600));
    with_cluster(ClusterOptions { nodes: 1, limit, ..ClusterOptions::default() }, async |cluster| {
        let source = plain(None).await?;
        let home = cluster.directory().join("home");
        let pg_bin = binaries::postgres("postgres")?.canonicalize()?.with_file_name("");
        let mut setup = std::process::Command::new("sh");
        setup.arg(binaries::sources().join("tests/promises/migrate/sources.sh"));
        setup.args([&home, &source.data("p"), &pg_bin]);
        run(setup.env("PGHOST", source.sockets()).env("PGPORT", source.port.to_string()))?;
        let quorate = async |arguments: &[&str], variables: &str| {
            let mut command = Command::new(binaries::quorate()?);
            driver::without_defaults(&mut command);
            command.args(arguments).args(["--server", "acme"]).current_dir(&home).env("HOME", &home);
            command.env("QUORATE_URL", AdminClient::endpoint(cluster.nodes()[0].admin).url());
            command.env("QUORATE_PG_BIN", source.sockets().join("without-root"));
            command.envs(variables.split(' ').filter_map(|pair| pair.split_once('=')));
            driver::run(command, "", LIMIT).await
        };

        let port = source.port;
        let url = |login: &str, query: &str| format!("postgresql://{login}@localhost:{port}?{query}");
        let scram = |query: &str| url("by_scram:a%3Ab", query);
        let sockets = source.sockets().display();
        let by_peer = socket_url(&source, "by_peer", "postgres");
        let cases = [
            (by_peer.clone(), "", WORKS),
            (format!("{by_peer}&requirepeer=nobody"), "", "does not run as nobody"),
            (format!("host={sockets}/none,localhost port={port} user=by_scram password='a:b'"), "", WORKS),
            (url("by_scram", ""), "", WORKS),
            (url("by_scram", ""), "PGPASSWORD=wrong", "password authentication failed"),
            (url("by_md5", ""), "PGPASSWORD=a:b", WORKS),
            (url("by_md5", ""), "", "asks for a password"),
            (url("by_md5:a%3Ab", "require_auth=scram-sha-256"), "", "does not allow the server's method"),
            (url("by_text:a%3Ab", ""), "", WORKS),
            (url("by_text:a%3Ab", "channel_binding=require"), "", "does not offer channel binding"),
            (scram("sslmode=allow&channel_binding=require&target_session_attrs=primary"), "", WORKS),
            (scram("target_session_attrs=standby"), "", "is not standby"),
            (scram(""), "PGSSLMODE=disable", "no pg_hba.conf entry"),
            (scram(&format!("sslmode=verify-full&{CA}&ssl_max_protocol_version=TLSv1.2")), "", WORKS),
            (scram(&format!("sslmode=verify-full&{CA}&host=127.0.0.1")), "", "is not for 127.0.0.1"),
            (scram(&format!("sslmode=verify-ca&{CA}&host=127.0.0.1")), "", WORKS),
            (scram(&format!("sslmode=verify-ca&{CA}&sslcrl=revoked.crl")), "", "certificate revoked"),
            (scram("sslmode=require&sslrootcert=other.crt"), "", "cannot be verified"),
            (scram("sslrootcert=system"), "", "cannot be verified"),
            (scram("sslmode=verify-ca"), "", "root.crt does not exist"),
            (scram("sslmode=verify"), "", "sslmode must be one of"),
            (scram("ssl_mode=require"), "", "ssl_mode is not supported"),
            (scram("gssencmode=require"), "", "hint: give sslmode=verify-full"),
            (scram("oauth_client_id=me"), "", "OAuth is not supported"),
            (scram("service=directory"), "", "is an LDAP lookup"),
            (url("by_certificate", "sslcert=by_certificate.crt&sslkey=by_certificate.key"), "", WORKS),
            ("postgresql://".to_owned(), "PGSERVICE=old PGUSER=nobody", WORKS),
        ];
        for (text, variables, expected) in cases {
            let output = quorate(&["import", &text, "--offline", "--check", MD5], variables).await?;
            says(&output, &[expected]).with_context(|| format!("{variables} {text}"))?;
            ensure!(output.success == (expected == WORKS), "{text}: {output:?}");
        }

        // A login's default role applies, and a database's does not.
        source.sql("app", "CREATE TABLE t AS SELECT 1 AS n; ALTER TABLE t OWNER TO demo")?;
        let roles = "CREATE ROLE \"all rows\" IN ROLE demo; CREATE ROLE no_rows; \
            ALTER ROLE by_md5 NOSUPERUSER NOINHERIT; GRANT \"all rows\", no_rows TO by_md5; \
            ALTER ROLE by_md5 SET role = no_rows; ALTER ROLE by_md5 IN DATABASE app SET role = 'all rows'; \
            ALTER DATABASE app SET role = no_rows";
        source.sql("app", roles)?;
        for login in [url("by_md5:a%3Ab", ""), by_peer.clone()] {
            // The schema is tried only if the login can read every row.
            says(
                &quorate(&["import", &login, "--offline", "--check"], "").await?,
                &["app: building its indexes"],
            )?;
        }
        source.sql("postgres", "ALTER DATABASE app RESET role; DROP ROLE by_md5")?;

        // Only the command's own user can enter the home directory.
        says(&quorate(&["import", &by_peer, "--offline", "--work-dir", "."], "").await?, &["All 1 rows"])?;
        says(&quorate(&["export", "--file", "acme.sql"], "").await?, &["Wrote"])?;
        ensure!(
            std::fs::read_to_string(home.join("acme.sql"))?.contains("COPY public.t (n) FROM stdin;\n1\n")
        );
        Ok(())
    });
}
