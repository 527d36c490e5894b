//! Copies one database by dump and restore.
//!
//! It gets its name only when it is complete, so an import that is repeated knows what is left to do.

use super::contents::DumpContents;
use super::findings::some_of;
use super::login::ProgramLogin;
use super::plan::{MAINTENANCE, PlannedDatabase};
use super::programs::{ClientPrograms, LongStep, ProgramEvent, run};
use super::target::TargetServer;
use super::{scripts, survey};
use crate::cli::output::say;
use quorate_model::map::MAX_NAME;
use quorate_proxy::sql::server::identifier;
use std::path::Path;

pub const UNFINISHED: &str = "importing-";

pub struct DatabaseCopier<'a> {
    pub programs: &'a ClientPrograms,
    pub source: &'a ProgramLogin,
    pub target: &'a ProgramLogin,
    pub server: &'a TargetServer<'a>,
    pub directory: &'a Path,
    pub jobs: u16,
}

impl DatabaseCopier<'_> {
    pub async fn copy(&self, database: &PlannedDatabase) -> anyhow::Result<()> {
        let name = &database.name;
        if name == MAINTENANCE {
            let found = match database.source.schema.has_objects() {
                true => survey::schema(self.programs, self.target, self.directory).await?,
                // The source's own pg_dump could not read a later target.
                false => DumpContents::default(),
            };
            let lacking = database.source.schema.lacking_in(&found, &database.unsupported);
            if !lacking.is_empty() {
                anyhow::ensure!(
                    !found.has_objects(),
                    "the server's own has other objects, and lacks {}; hint: empty it, or give --rename postgres=NEW",
                    some_of(&lacking)
                );
                self.fill(database, name).await?;
            }
            return self.programs.execute(self.target, &scripts::properties(database, name)).await;
        }
        let existing = self.server.databases().await?;
        if existing.contains(name) {
            say(&format!("{name}: exists"));
            return Ok(());
        }
        let unfinished = String::from_iter(format!("{UNFINISHED}{name}").chars().take(MAX_NAME));
        if existing.contains(&unfinished) {
            say(&format!("{name}: dropping the unfinished copy"));
            self.server.ask(&format!("DROP DATABASE {} PURGE", self.server.qualified(&unfinished))).await?;
        }
        self.fill(database, &unfinished).await?;
        self.programs
            .execute(&self.target.to(&unfinished), &scripts::properties(database, &unfinished))
            .await?;
        let rename = format!("ALTER DATABASE {} RENAME TO {};", identifier(&unfinished), identifier(name));
        self.programs.execute(self.target, &rename).await
    }

    async fn fill(&self, database: &PlannedDatabase, name: &str) -> anyhow::Result<()> {
        let create = async {
            match name {
                MAINTENANCE => Ok(()),
                _ => self.programs.execute(self.target, &scripts::create_database(database, name)).await,
            }
        };
        tokio::try_join!(self.dump(database, None), create)?;
        self.load(database, name).await
    }

    /// Restores the dump into an empty database, and deletes it.
    pub async fn load(&self, database: &PlannedDatabase, name: &str) -> anyhow::Result<()> {
        let (dump, target) = (self.directory.join("dump"), self.target.to(name));
        self.programs.execute(&target, &scripts::lend_settings(database, true)).await?;
        self.restore(database, &dump, &target).await?;
        std::fs::remove_dir_all(&dump)?;
        let mut step = LongStep::begin(format!("{}: analyzing", database.name));
        let script = scripts::lend_settings(database, false) + "SET client_min_messages = error; ANALYZE;";
        self.programs.rows::<serde_json::Value>(&target, &script, |_| step.show(1, "")).await.map(drop)
    }

    pub async fn dump(&self, database: &PlannedDatabase, snapshot: Option<&str>) -> anyhow::Result<()> {
        let dump = &self.directory.join("dump");
        let mut command = survey::dump_command(self.programs, &self.source.to(&database.source.name));
        command
            .args([
                "--format=directory",
                "--compress=1",
                "--verbose",
                &format!("--jobs={}", self.jobs),
                "--file",
            ])
            .arg(dump)
            .args(snapshot.map(|name| format!("--snapshot={name}")));
        if database.source.objects.extensions.iter().any(|extension| extension.name == "pg_cron") {
            // Row security would refuse what is left out anyway.
            command.arg("--exclude-table-data=cron.*");
        }
        let size = database.source.objects.bytes.div_ceil(1_000_000);
        let mut step = LongStep::begin(format!("{}: dumping {size} MB", database.name));
        let mut left =
            database.source.schema.0.iter().filter(|entry| entry.text.starts_with("TABLE ")).count();
        let report = |event: ProgramEvent<'_>| match event {
            ProgramEvent::Message(line) if line.contains("dumping contents of table") => {
                left = left.saturating_sub(1)
            }
            ProgramEvent::Second => {
                let files = std::fs::read_dir(dump).into_iter().flatten().flatten();
                let bytes: u64 = files.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
                step.show(left + 1, &format!(", {} MB compressed", bytes / 1_000_000));
            }
            _ => {}
        };
        run(command, "", report).await
    }

    async fn restore(
        &self,
        database: &PlannedDatabase,
        dump: &Path,
        target: &ProgramLogin,
    ) -> anyhow::Result<()> {
        let contents = survey::contents(self.programs, dump).await?;
        let omitted = contents.omissions(&database.unsupported);
        let kept = Vec::from_iter(contents.0.iter().filter(|entry| !omitted.contains_key(&entry.number)));
        let list = dump.join("list");
        std::fs::write(&list, String::from_iter(kept.iter().map(|entry| format!("{};\n", entry.number))))?;
        let mut command = self.programs.command("pg_restore");
        target.give_to(&mut command, "");
        command.args(["--exit-on-error", "--no-tablespaces", "--verbose", "--use-list"]).args([&list, dump]);
        // It cannot be dropped after an interruption.
        let is_whole = database.name == MAINTENANCE;
        command.arg(if is_whole {
            "--single-transaction".to_owned()
        } else {
            format!("--jobs={}", self.jobs)
        });
        let mut step = LongStep::begin(format!("{}: restoring", database.name));
        let (mut left, mut doing) =
            (kept.iter().filter(|entry| entry.is_object() || entry.is_data()).count(), String::new());
        let report = |event: ProgramEvent<'_>| match event {
            ProgramEvent::Message(line) => {
                let said = line.trim_start_matches("pg_restore: ");
                let is_property =
                    ["creating ACL", "creating COMMENT"].iter().any(|words| said.starts_with(words));
                if said.starts_with("processing data") || said.starts_with("creating") && !is_property {
                    (left, doing) = (left.saturating_sub(1), format!(", {said}"));
                }
            }
            _ => step.show(left + 1, &doing),
        };
        run(command, "", report).await
    }
}
