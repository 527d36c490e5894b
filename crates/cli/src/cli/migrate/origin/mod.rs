//! What an import has at its source: for each database a role, a publication and a slot, all of one name.

mod supervision;
mod switchovers;
mod unlogged;

pub use supervision::{begin_supervision, end_supervision};
pub use switchovers::wait_for_switchover;

use crate::cli::migrate::findings::some_of;
use crate::cli::migrate::login::ServerLogin;
use crate::cli::migrate::options::ImportChoices;
use crate::cli::migrate::plan::MAINTENANCE;
use crate::cli::migrate::session::DriverSession;
use crate::cli::migrate::target::{TargetFacts, TargetServer};
use crate::cli::output::say;
use crate::failure::hinted;
use anyhow::{Context, ensure};
use quorate_model::slots::{IMPORT_PREFIX, is_of_import};
use quorate_proxy::sql::quote::{identifier, literal};
use std::collections::BTreeMap;
use std::time::Duration;

pub const POLL: Duration = Duration::from_millis(500);
/// The sessions of a command that was killed end in a moment.
const LOCK_ATTEMPTS: u32 = 20;
/// An event trigger would run with the rights of the source's login. A superuser can always turn them off.
pub const BEGIN_WITHOUT_TRIGGERS: &str = "BEGIN; DO $$ BEGIN SET LOCAL session_replication_role = replica; \
    EXCEPTION WHEN insufficient_privilege THEN NULL; END $$;";

pub const IS_QUORATE: &str = "to_regproc('information_schema.quorate_usage') IS NOT NULL";

#[derive(Clone, Copy)]
pub struct ImportSource<'a> {
    /// To a database that is not imported.
    pub login: &'a ServerLogin,
    pub server: &'a TargetServer<'a>,
    pub facts: &'a TargetFacts,
    /// The database, if the source is the server itself.
    pub upgraded: Option<&'a str>,
}

impl TargetServer<'_> {
    /// Returns the attempt's number. With `freeze_s`, the copy is to replace the database that it is like.
    pub async fn prepare_cutover(&self, copy: &str, freeze_s: Option<u64>) -> anyhow::Result<u64> {
        let freeze = freeze_s.map(|seconds| format!(" FREEZE {seconds}")).unwrap_or_default();
        let prepared = self.ask(&format!("PREPARE CUTOVER {}{freeze}", self.qualified(copy))).await?;
        Ok(prepared.first().and_then(|row| row.number("attempt")).context("the cutover has no number")?
            as u64)
    }

    pub async fn finish_cutover(&self, copy: &str, attempt: u64) -> anyhow::Result<()> {
        self.ask(&format!("FINISH CUTOVER {} ATTEMPT {attempt}", self.qualified(copy))).await.map(drop)
    }
}

/// The subscriber connects again each second, so it may have to be ended more than once.
fn slot_removal(name: &str) -> String {
    let slot = format!("FROM pg_replication_slots WHERE slot_name = '{name}'");
    format!(
        "DO $$ BEGIN FOR attempt IN 1..500 LOOP BEGIN PERFORM pg_drop_replication_slot(slot_name) {slot}; RETURN; \
         EXCEPTION WHEN object_in_use THEN PERFORM pg_terminate_backend(active_pid) {slot}; PERFORM pg_sleep(0.02); END; \
         END LOOP; RAISE 'the import''s slot stays in use'; END $$;\n"
    )
}

async fn drop_slot_and_publication(session: &DriverSession, name: &str) -> anyhow::Result<()> {
    session.run(&slot_removal(name)).await?;
    let exists = format!("SELECT to_jsonb('{name}' IN (SELECT pubname FROM pg_publication))");
    if session.row(&exists).await? {
        session.run(&format!("{BEGIN_WITHOUT_TRIGGERS} DROP PUBLICATION {name}; COMMIT")).await?;
    }
    Ok(())
}

async fn drop_named_role(control: &DriverSession, name: &str) -> anyhow::Result<()> {
    let statements = format!(
        "SELECT format('REVOKE CONNECT ON DATABASE %I FROM {name}', datname) FROM pg_database, aclexplode(datacl) \
         WHERE grantee = to_regrole('{name}'); SELECT 'DROP ROLE {name}' FROM pg_roles WHERE rolname = '{name}'"
    );
    control.run_generated(&statements).await
}

/// What earlier commands have done.
#[derive(Default)]
pub struct ImportState {
    /// The copies, each with its name at the source.
    pub importing: BTreeMap<String, String>,
    /// By their names at the source, like the next: those that are open here and closed there.
    pub moved: Vec<String>,
    /// With the names that they would have here.
    others: Vec<(String, String)>,
}

impl ImportSource<'_> {
    /// The same for every command, and another for each cluster that imports this source.
    pub fn name_for(&self, copy: &str) -> String {
        let cluster =
            self.facts.offers.get("cluster").and_then(|ids| ids.first()).cloned().unwrap_or_default();
        let parts = [(format!("{cluster}/{}", self.server.name), copy.to_owned())];
        format!("{IMPORT_PREFIX}{:016x}", quorate_model::parameters::digest(&parts.into()))
    }

    pub fn reader_name(&self) -> String {
        self.name_for(&format!("/{}", self.upgraded.unwrap_or_default()))
    }

    /// The session that closes and opens databases. Its lock keeps a second command from opening what this one has closed.
    pub async fn take_control(&self, only_checks: bool) -> anyhow::Result<DriverSession> {
        if only_checks {
            DriverSession::open(self.login).await
        } else {
            self.take_lock(&self.reader_name()).await
        }
    }

    /// Returns a session that holds the lock of that name.
    pub async fn take_lock(&self, name: &str) -> anyhow::Result<DriverSession> {
        let control = DriverSession::open(self.login).await?;
        let lock = format!("SELECT to_jsonb(pg_try_advisory_lock(hashtextextended('{name}', 0)));");
        for _ in 0..LOCK_ATTEMPTS {
            if control.row(&lock).await? {
                return Ok(control);
            }
            tokio::time::sleep(POLL).await;
        }
        anyhow::bail!(hinted("another command works on this import", "wait for it, or stop it with Ctrl-C"))
    }

    /// It follows a database's name in `SHOW IMPORTS`, since two sources may have the same.
    pub async fn identity(&self) -> anyhow::Result<String> {
        const MAY_ASK: &str = "SELECT to_jsonb(has_function_privilege('pg_control_system()', 'EXECUTE'))";
        if self.upgraded.is_some() {
            Ok(String::new())
        } else if self.login.row(MAY_ASK).await? {
            self.login
                .row("SELECT to_jsonb(' of system ' || system_identifier) FROM pg_control_system()")
                .await
        } else {
            Ok(" of a system".to_owned())
        }
    }

    /// The names at the source, by those of the copies.
    pub async fn imports(&self) -> anyhow::Result<BTreeMap<String, String>> {
        let (rows, identity) = (self.server.own_rows("SHOW IMPORTS").await?, self.identity().await?);
        let own = rows.iter().filter(|row| row.text("upgrades") == self.upgraded.unwrap_or("-"));
        let own =
            own.filter_map(|row| Some((row.text("database"), row.text("source").strip_suffix(&identity)?)));
        Ok(own.map(|(copy, source)| (copy.to_owned(), source.to_owned())).collect())
    }

    /// Rolls back a cutover that a command has left unfinished, and tidies up after one that was finished.
    pub async fn settle(
        &self,
        control: &DriverSession,
        choices: &ImportChoices,
        only_checks: bool,
    ) -> anyhow::Result<ImportState> {
        let is_open: BTreeMap<String, bool> =
            control.row("SELECT jsonb_object_agg(datname, datallowconn) FROM pg_database;").await?;
        let mut state = ImportState { importing: self.imports().await?, ..ImportState::default() };
        state.importing.retain(|_, source| is_open.contains_key(source));
        for (copy, source) in state.importing.iter().filter(|_| !only_checks) {
            self.roll_back(control, copy, source).await?;
        }
        let existing = self.server.databases().await?;
        for (source, is_open) in
            is_open.into_iter().filter(|(name, _)| !["template0", "template1"].contains(&name.as_str()))
        {
            let copy = choices.name_of(&source);
            match () {
                () if copy == MAINTENANCE
                    || choices.exclude.contains(&source)
                    || state.importing.contains_key(&copy) => {}
                () if !is_open && existing.contains(&copy) => {
                    if !only_checks {
                        control.run(&self.drop_slot(&copy)).await?;
                        self.drop_role(control, &copy).await?;
                    }
                    state.moved.push(source);
                }
                () if is_open => state.others.push((copy, source)),
                () => {}
            }
        }
        Ok(state)
    }

    /// The source is opened only once the cluster has confirmed that the copy cannot be. No other import cuts over
    /// while this one has its slot.
    pub async fn roll_back(&self, control: &DriverSession, copy: &str, source: &str) -> anyhow::Result<()> {
        self.server.ask(&format!("CANCEL CUTOVER {}", self.server.qualified(copy))).await?;
        // A Quorate source hides a closed database's slots. There, the slot is taken to exist if the first copy was finished.
        let rows = self.server.own_rows("SHOW IMPORTS").await?;
        let has_followed = rows.iter().any(|row| {
            row.text("database") == copy
                && (row.text("state") != "copying" || row.number("left_bytes") == Some(0.0))
        });
        let has_slot = format!(
            "SELECT to_jsonb('{}' IN (SELECT slot_name FROM pg_replication_slots) OR {has_followed} AND {IS_QUORATE}) \
             FROM pg_database WHERE datname = {} AND NOT datallowconn;",
            self.name_for(copy),
            literal(source)
        );
        let open = format!("ALTER DATABASE {} ALLOW_CONNECTIONS true", identifier(source));
        match control.rows(&has_slot).await?.pop().filter(|_| self.upgraded.is_none()) {
            None => {}
            Some(true) => {
                control.run(&open).await?;
                say(&format!("{source}: open again at the source"));
            }
            Some(false) => anyhow::bail!(hinted(
                format!(
                    "{source} stays closed at the source, which has lost the import's slot, as by a failover"
                ),
                format!(
                    "run {open} there, and give --abort. But if another import has moved it, only run DROP DATABASE {} PURGE here",
                    self.server.qualified(copy)
                )
            )),
        }
        Ok(())
    }

    pub fn drop_slot(&self, copy: &str) -> String {
        slot_removal(&self.name_for(copy))
    }

    /// For a session in the database itself.
    pub async fn drop_publication(&self, session: &DriverSession, copy: &str) -> anyhow::Result<()> {
        drop_slot_and_publication(session, &self.name_for(copy)).await
    }

    pub async fn drop_role(&self, control: &DriverSession, copy: &str) -> anyhow::Result<()> {
        drop_named_role(control, &self.name_for(copy)).await
    }

    /// Removes what a restore or a forced failover has left of an upgrade that another database or region began.
    pub async fn clean_lost(&self, control: &DriverSession, source: &str) -> anyhow::Result<()> {
        // The daemon keeps a lost slot's name with a physical slot.
        const LOST: &str = "SELECT slot_name FROM pg_replication_slots WHERE plugin IS NULL";
        let inside = DriverSession::open(&self.login.to(source)).await?;
        for name in inside.column(LOST, 0).await?.iter().filter(|name| is_of_import(name)) {
            let slots = self.server.own_rows("SHOW SLOTS").await?;
            // The original of a restored database may still be followed with that role.
            if slots.iter().all(|row| row.text("slot") != name || row.text("state") == "lost") {
                drop_named_role(control, name).await?;
            }
            drop_slot_and_publication(&inside, name).await?;
        }
        inside.close().await;
        Ok(())
    }

    /// Removes all of one database's import from its source, which is open.
    pub async fn clean(&self, control: &DriverSession, copy: &str, source: &str) -> anyhow::Result<()> {
        let inside = DriverSession::open(&self.login.to(source)).await?;
        self.drop_publication(&inside, copy).await?;
        inside.close().await;
        self.drop_role(control, copy).await
    }

    /// The source comes first, since only the copy tells a later command that there is something to remove.
    pub async fn discard(&self, control: &DriverSession, copy: &str, source: &str) -> anyhow::Result<()> {
        self.clean(control, copy, source).await?;
        let is_switching = self.restore_logical(copy).await?;
        self.server.operate(&format!("DROP DATABASE {} PURGE", self.server.qualified(copy))).await?;
        if is_switching { self.restore_unlogged(source).await } else { Ok(()) }
    }

    pub async fn abort(&self, control: &DriverSession, state: &ImportState) -> anyhow::Result<()> {
        for (copy, source) in &state.importing {
            self.discard(control, copy, source).await.with_context(|| format!("database {copy}"))?;
        }
        // A copy may have been dropped by hand.
        let has_role = "SELECT to_jsonb(ARRAY(SELECT rolname FROM pg_roles UNION SELECT slot_name FROM pg_replication_slots));";
        let names: Vec<String> = control.row(has_role).await?;
        for (copy, source) in state.others.iter().filter(|(copy, _)| names.contains(&self.name_for(copy))) {
            self.clean(control, copy, source).await.with_context(|| format!("database {source}"))?;
        }
        ensure!(
            state.moved.is_empty() || !state.importing.is_empty(),
            hinted(
                format!("the cutover of {} has happened", some_of(&state.moved)),
                "to go back and lose what was written since, drop it here, and then run \
             ALTER DATABASE … ALLOW_CONNECTIONS true at the source"
            )
        );
        say(&format!(
            "Dropped the copies of {}, and all that was made for them at the source. The server, its roles and the databases \
             that have had their cutover stay.",
            if state.importing.is_empty() {
                "no database".to_owned()
            } else {
                some_of(&Vec::from_iter(state.importing.values().cloned()))
            }
        ));
        Ok(())
    }
}
