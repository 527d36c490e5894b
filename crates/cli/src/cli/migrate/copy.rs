//! Copies one database by dump and restore.
//!
//! It gets its name only when it is complete, so an import that is repeated knows what is left to do.

use super::contents::DumpContents;
use super::findings::some_of;
use super::login::ServerLogin;
use super::plan::{MAINTENANCE, PlannedDatabase};
use super::programs::{ClientPrograms, LongStep, ProgramEvent, run_connected};
use super::target::TargetServer;
use super::unprivileged::WorkDirectory;
use super::{scripts, survey};
use crate::cli::output::say;
use crate::failure::hinted;
use quorate_model::map::MAX_NAME;
use quorate_proxy::sql::quote::identifier;

pub const UNFINISHED: &str = "importing-";
const DUMP: &str = "dump";
const LIST: &str = "list";

pub struct DatabaseCopier<'a> {
    pub programs: &'a ClientPrograms,
    pub source: &'a ServerLogin,
    pub target: &'a ServerLogin,
    pub server: &'a TargetServer<'a>,
    pub directory: &'a WorkDirectory,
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
                    hinted(
                        format!("the server's own has other objects, and lacks {}", some_of(&lacking)),
                        "empty it, or give --rename postgres=NEW"
                    )
                );
                self.fill(database, name).await?;
            }
            return self.target.run_script(&scripts::properties(database, name)).await;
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
        self.target.to(&unfinished).run_script(&scripts::properties(database, &unfinished)).await?;
        let rename = format!("ALTER DATABASE {} RENAME TO {};", identifier(&unfinished), identifier(name));
        self.target.run(&rename).await
    }

    async fn fill(&self, database: &PlannedDatabase, name: &str) -> anyhow::Result<()> {
        let create = async {
            match name {
                MAINTENANCE => Ok(()),
                _ => self.target.run(&scripts::create_database(database, name)).await,
            }
        };
        tokio::try_join!(self.dump(database, None), create)?;
        self.load(database, name).await
    }

    /// Restores the dump into an empty database, and deletes it.
    pub async fn load(&self, database: &PlannedDatabase, name: &str) -> anyhow::Result<()> {
        let target = self.target.to(name);
        target.run_script(&scripts::lend_settings(database, true)).await?;
        self.restore(database, &target).await?;
        std::fs::remove_dir_all(self.directory.path(DUMP))?;
        let mut step = LongStep::begin(format!("{}: analyzing", database.name));
        let mut script = scripts::lend_settings(database, false);
        script.push("SET client_min_messages = error".to_owned());
        // PostgreSQL analyzes each table as its owner.
        script.push("ANALYZE".to_owned());
        step.during(1, "", target.run_script(&script)).await
    }

    pub async fn dump(&self, database: &PlannedDatabase, snapshot: Option<&str>) -> anyhow::Result<()> {
        let mut command = survey::dump_command(self.programs)?;
        let dump = self.directory.path_for(&mut command, DUMP)?;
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
                let files = std::fs::read_dir(self.directory.path(DUMP)).into_iter().flatten().flatten();
                let bytes: u64 = files.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
                step.show(left + 1, &format!(", {} MB compressed", bytes / 1_000_000));
            }
            _ => {}
        };
        run_connected(command, &self.source.to(&database.source.name), report).await
    }

    async fn restore(&self, database: &PlannedDatabase, target: &ServerLogin) -> anyhow::Result<()> {
        let contents = survey::contents(self.programs, self.directory, DUMP).await?;
        let omitted = contents.omissions(&database.unsupported);
        let kept = Vec::from_iter(contents.0.iter().filter(|entry| !omitted.contains_key(&entry.number)));
        self.directory
            .write(LIST, &String::from_iter(kept.iter().map(|entry| format!("{};\n", entry.number))))?;
        let mut command = self.programs.command("pg_restore")?;
        let list = self.directory.path_for(&mut command, LIST)?;
        let dump = self.directory.path_for(&mut command, DUMP)?;
        command.args(["--exit-on-error", "--no-tablespaces", "--verbose", "--use-list"]).args([list, dump]);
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
        run_connected(command, target, report).await
    }
}
