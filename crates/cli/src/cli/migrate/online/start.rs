//! Creates a database's copy, fills it, and subscribes it to its source.

use super::link::record_definitions;
use super::source::BEGIN_WITHOUT_TRIGGERS;
use super::switchovers::RESTARTS_LIMIT;
use super::{OnlineImport, POLL};
use crate::cli::migrate::compare::{RELATIONS, omitted_relations};
use crate::cli::migrate::login::ServerLogin;
use crate::cli::migrate::plan::PlannedDatabase;
use crate::cli::migrate::programs::LongStep;
use crate::cli::migrate::rows::PLAIN_OUTPUT;
use crate::cli::migrate::scripts;
use crate::cli::migrate::session::DriverSession;
use crate::cli::output::say;
use crate::failure::{hinted, reason};
use anyhow::Context;
use futures::StreamExt;
use quorate_admin::language::quote;
use quorate_model::imports::SUBSCRIPTION;
use quorate_proxy::sql::quote::{identifier, literal};
use quorate_transport::certificate::fingerprint;
use std::time::Instant;

/// `ending` is `COMMIT`, or `ROLLBACK` to try the connection.
async fn subscribe(target: &ServerLogin, url: &str, name: &str, ending: &str) -> anyhow::Result<()> {
    const BEGIN: &str = "BEGIN; SET LOCAL session_replication_role = replica; SET LOCAL client_min_messages = error; \
        CREATE TEMPORARY TABLE source (url text) ON COMMIT DROP";
    let session = DriverSession::open(target).await?;
    session.run(BEGIN).await?;
    // A statement's text may be logged, and the data of a COPY is not.
    let row = bytes::Bytes::from(format!("{url}\n"));
    session.copy_in("COPY pg_temp.source FROM STDIN", futures::stream::iter([Ok(row)]).boxed_local()).await?;
    session
        .run(&format!("SELECT information_schema.quorate_subscribe(url, '{name}') FROM pg_temp.source"))
        .await?;
    session.run(ending).await?;
    session.close().await;
    Ok(())
}

/// The restore runs the tenant's functions as the admin login, and they must not subscribe the copy to anything.
async fn pin_source(target: &ServerLogin, url: &str) -> anyhow::Result<()> {
    const FUNCTION: &str = "information_schema.quorate_pin_source";
    let hash = quorate_config::hex(fingerprint(url.as_bytes()));
    // A node of release 0.9 does not install the function.
    let call = format!("SELECT 'SELECT {FUNCTION}(''{hash}'')' WHERE to_regproc('{FUNCTION}') IS NOT NULL");
    target.run_generated(&call).await
}

async fn publish(source: &ServerLogin, name: &str, database: &PlannedDatabase) -> anyhow::Result<()> {
    let session = DriverSession::open(source).await?;
    session.run(&format!("{PLAIN_OUTPUT}SET lock_timeout = '120s'")).await?;
    session.run(&format!("{BEGIN_WITHOUT_TRIGGERS} CREATE PUBLICATION {name}")).await?;
    record_definitions(&session, name, database).await?;
    let omitted = String::from_iter(omitted_relations(database).iter().map(|oid| format!(",{oid}")));
    let additions = format!(
        "SELECT 'ALTER PUBLICATION {name} ADD TABLE ONLY ' || name FROM ({RELATIONS}) relations \
         WHERE has_key AND oid <> ALL ('{{0{omitted}}}')"
    );
    session.run_generated(&additions).await?;
    session.run("COMMIT").await?;
    session.close().await;
    Ok(())
}

impl OnlineImport<'_> {
    /// Does nothing if the copy follows already.
    pub(super) async fn start(
        &self,
        control: &DriverSession,
        database: &PlannedDatabase,
    ) -> anyhow::Result<()> {
        let origin = &self.origin;
        let (copy, source_name, name) =
            (&database.name, &database.source.name, origin.name_for(&database.name));
        let (source, target) = (origin.login.to(source_name), self.copier.target.to(copy));
        if origin.imports().await?.contains_key(copy) {
            // The daemon enables the subscription once its password would survive a failover.
            let follows = format!(
                "SELECT to_jsonb(EXISTS (SELECT FROM pg_subscription WHERE subname = '{SUBSCRIPTION}' AND subenabled))"
            );
            if target.row(&follows).await? {
                return Ok(());
            }
            say(&format!("{copy}: dropping the unfinished copy"));
            origin.discard(control, copy, source_name).await?;
        } else {
            origin.clean(control, copy, source_name).await?;
        }

        say(&format!("{copy}: creating"));
        self.create(database).await?;
        if origin.upgraded.is_some() {
            self.make_logical(source_name).await?;
        }
        // The tenant can read the URL's hash, and must not guess a password from it.
        let salt = quorate_config::hex(rand::random::<[u8; 16]>());
        let url =
            self.connection_for(control, database).await?.with("fallback_application_name", &salt).url();
        pin_source(&target, &url).await?;
        // Before the long work. The publication does not exist yet, which is only a warning.
        subscribe(&target, &url, &name, "ROLLBACK").await.map_err(|error| {
            let hint = match origin.upgraded {
                Some(_) => "the server must admit passwords from the nodes' own addresses; see its allow and client_auth",
                None => "have pg_hba.conf admit that role from all nodes, or give --source-for-nodes; --abort gives up",
            };
            hinted(format!("the nodes cannot follow the source: {error:#}"), hint)
        })?;

        publish(&source, &name, database).await?;
        say(&format!("{copy}: creating its slot, which waits for the source's open transactions"));
        let exporter = DriverSession::open(&source.with("replication", "database")).await?;
        let create = format!("CREATE_REPLICATION_SLOT {name} LOGICAL pgoutput EXPORT_SNAPSHOT");
        let snapshot = exporter.column(&create, 2).await?.pop().context("the slot has no snapshot")?;
        self.copier.dump(database, Some(&snapshot)).await?;
        exporter.close().await;
        self.copier.load(database, copy).await?;
        target.run_script(&scripts::properties(database, copy)).await?;
        subscribe(&target, &url, &name, "COMMIT").await
    }

    async fn create(&self, database: &PlannedDatabase) -> anyhow::Result<()> {
        let (server, source) = (self.origin.server, &database.source);
        let options = scripts::creation_options(database)
            .into_iter()
            .map(|(option, value)| format!("{option} = {}", quote::text(value)));
        let like = self
            .major
            .map(|major| format!(" LIKE {} MAJOR {major}", quote::name(&source.name)))
            .unwrap_or_default();
        let (name, options) = (server.qualified(&database.name), Vec::from_iter(options).join(", "));
        server
            .operate(&format!(
                "CREATE IMPORT {name} FROM {}{like} WITH ({options})",
                quote::text(&format!("{}{}", source.name, self.origin.identity().await?))
            ))
            .await?;
        let (name, owner) = (identifier(&database.name), &source.owner);
        let give = format!(
            "SELECT {} WHERE current_user <> {}",
            literal(&format!("ALTER DATABASE {name} OWNER TO {}", identifier(owner))),
            literal(owner)
        );
        self.copier.target.to(&database.name).run_generated(&give).await
    }

    /// The admin login publishes the tables, for which it must act for their owners.
    async fn make_logical(&self, name: &str) -> anyhow::Result<()> {
        const IS_READY: &str = "SELECT to_jsonb(current_setting('wal_level') = 'logical' AND rolreplication) FROM pg_roles WHERE rolname = current_user";
        let (origin, source) = (&self.origin, self.origin.login.to(name));
        origin.set_logical(name, true).await?;
        let mut step =
            LongStep::begin(format!("{name}: turning logical replication on, by restarts and a switchover"));
        let began = Instant::now();
        while !source.row::<bool>(IS_READY).await? {
            anyhow::ensure!(
                began.elapsed() < RESTARTS_LIMIT,
                hinted(
                    "its replicas have not restarted with wal_level = logical",
                    "see SHOW PARAMETERS, and repeat the command"
                )
            );
            step.show(1, ", see SHOW PARAMETERS");
            // The application may create further unlogged tables before the switchover.
            if !origin.runs_logical(name).await? {
                origin.make_new_tables_logged(name).await?;
            }
            tokio::time::sleep(POLL).await;
        }
        origin.restore_unlogged(name).await?;
        let act_for = format!(
            "SELECT information_schema.quorate_act_for(pg_get_userbyid(owner)) FROM ({RELATIONS}) relations GROUP BY owner;"
        );
        source.run(&act_for).await
    }

    /// The subscription's password stays in the copy's backups, so it is that of a role which is dropped at the end.
    async fn connection_for(
        &self,
        control: &DriverSession,
        database: &PlannedDatabase,
    ) -> anyhow::Result<ServerLogin> {
        let (origin, source_name) = (&self.origin, &database.source.name);
        let (role, password) =
            (origin.name_for(&database.name), quorate_config::hex(rand::random::<[u8; 16]>()));
        // A sender that skips a long transaction answers after half its timeout, and the worker waits for 30 s.
        let create = format!(
            "CREATE ROLE {role} LOGIN REPLICATION PASSWORD '{}'; ALTER ROLE {role} SET lc_monetary = 'C'; \
             ALTER ROLE {role} SET wal_sender_timeout = '40s';",
            quorate_proxy::scram::verifier(&password)
        );
        let typed_user = origin.login.settings()?.get("user").unwrap_or_default().to_owned();
        let login = self.for_nodes.to(source_name).with("connect_timeout", "10");
        if let Err(error) = origin.login.run(&create).await {
            let own = origin
                .login
                .password()
                .map(str::to_owned)
                .or(std::env::var("PGPASSWORD").ok())
                .filter(|_| origin.upgraded.is_none());
            let own = own.ok_or_else(|| {
                hinted(
                    reason(&error),
                    "give this login's password in PGPASSWORD, so that the nodes can use it",
                )
            })?;
            say(
                "warning: this login cannot create a role for the import, so its own password goes into the backups; change it afterwards",
            );
            return Ok(login.with("user", &typed_user).with("password", &own));
        }
        let grant = format!(
            "SELECT format('GRANT CONNECT ON DATABASE %I TO {role}', current_database()) \
             WHERE NOT has_database_privilege('{role}', current_database(), 'CONNECT')"
        );
        origin.login.to(source_name).run_generated(&grant).await?;
        // As in app@acme, where the source is Quorate.
        let session_user: String = control.row("SELECT to_jsonb(session_user);").await?;
        let of_server = format!("@{}", origin.server.name);
        let suffix = if origin.upgraded.is_some() {
            &of_server
        } else {
            typed_user.strip_prefix(&session_user).unwrap_or_default()
        };
        Ok(login.with("user", &format!("{role}{suffix}")).with("password", &password))
    }
}
