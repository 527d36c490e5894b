//! `quorate export`: `pg_dumpall` of a logical server, for an operator who does not know its passwords.

use super::compare::PLAIN_OUTPUT;
use super::extension_tables::{self, ExtensionDataArgs, ExtensionTableContents};
use super::findings::some_of;
use super::login::ProgramLogin;
use super::plan::MAINTENANCE;
use super::programs::{ClientPrograms, LongStep, ProgramArgs, ProgramEvent, run};
use super::reader::with_reader;
use super::target::TargetArgs;
use crate::cli::output::say;
use anyhow::Context;
use clap::Args;
use std::io::Write;
use std::path::{Path, PathBuf};

#[derive(Args)]
pub struct ExportArgs {
    /// The script to write, which psql restores into a PostgreSQL of that version. For a later one, name its programs
    /// with --pg-bin. It holds the hashes of the passwords, so only its owner can read it.
    #[arg(short, long, value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    extension_data: ExtensionDataArgs,
    #[command(flatten)]
    programs: ProgramArgs,
    #[command(flatten)]
    target: TargetArgs,
}

pub async fn export(args: ExportArgs) -> anyhow::Result<()> {
    let server = args.target.server();
    let databases = server.ask("SHOW DATABASES").await?;
    let own = Vec::from_iter(databases.iter().filter(|row| row.text("server") == args.target.server));
    let major = own.iter().filter_map(|row| row.number("postgres")).fold(0.0, f64::max) as u32;
    let programs = args.programs.find(major..=major).or_else(|_| args.programs.find(major..=u32::MAX))?;
    let directory = args.file.parent().filter(|path| *path != Path::new("")).unwrap_or(Path::new("."));
    let names = Vec::from_iter(own.iter().map(|row| row.text("database").to_owned()));
    let file = tempfile::NamedTempFile::new_in(directory).with_context(|| args.file.display().to_string())?;
    let work = async |login: &ProgramLogin| {
        let members = "SELECT to_jsonb(ARRAY(SELECT rolname FROM pg_roles WHERE rolname NOT IN ('postgres', 'quorate') \
    AND pg_has_role(oid, to_regrole('postgres'), 'MEMBER')))";
        let members: Vec<String> = programs.row(login, members).await?;
        if !members.is_empty() {
            say(&format!(
                "warning: where postgres is a superuser, these members of it can become one: {}",
                some_of(&members)
            ));
        }
        with_reader(&programs, login, async |reader| {
            let skipped = &args.extension_data.skipped;
            // This check only saves a long dump. If a database cannot be read, the dump or the second check says so.
            if let Ok(tables) = read_extension_tables(&programs, login, reader, &names, skipped).await {
                check_extension_tables(&tables)?;
            }
            dump(&programs, login, reader, &names, &file).await?;
            check_extension_tables(&read_extension_tables(&programs, login, reader, &names, skipped).await?)
        })
        .await
    };
    server.as_admin("quorate export", work).await?;
    file.as_file().sync_all()?;
    let size = file.persist(&args.file)?.metadata()?.len().div_ceil(1_000_000);
    let name = args.file.display();
    say(&format!("Wrote {name}, {size} MB. To restore it, run as a superuser: psql -f {name} postgres"));
    Ok(())
}

type TablesByDatabase = Vec<(String, Vec<ExtensionTableContents>)>;

async fn read_extension_tables(
    programs: &ClientPrograms,
    login: &ProgramLogin,
    reader: &str,
    databases: &[String],
    skipped: &[String],
) -> anyhow::Result<TablesByDatabase> {
    let script = format!("{PLAIN_OUTPUT}SET ROLE {reader};\n{}", extension_tables::contents_script(skipped));
    let mut found = Vec::new();
    for name in databases.iter().map(String::as_str).filter(|name| *name != MAINTENANCE).chain([MAINTENANCE])
    {
        let tables = programs.rows(&login.to(name), &script, drop).await;
        found.push((name.to_owned(), tables.with_context(|| format!("database {name}"))?));
    }
    Ok(found)
}

fn check_extension_tables(found: &TablesByDatabase) -> anyhow::Result<()> {
    found.iter().try_for_each(|(name, tables)| {
        extension_tables::check_dump(tables).with_context(|| format!("database {name}"))
    })
}

async fn dump(
    programs: &ClientPrograms,
    login: &ProgramLogin,
    reader: &str,
    databases: &[String],
    file: &tempfile::NamedTempFile,
) -> anyhow::Result<()> {
    let command = |part: &[&str]| {
        let mut command = programs.command("pg_dumpall");
        login.give_to(&mut command, "-c lo_compat_privileges=on");
        command.args(["--role", reader, "--no-tablespaces", "--no-security-labels", "--verbose"]).args(part);
        command
    };
    let mut step = LongStep::begin("dumping".to_owned());
    let mut left = databases.to_vec();
    let size = |file: &std::fs::File| file.metadata().map_or(0, |facts| facts.len() / 1_000_000);
    let report = |event: ProgramEvent<'_>| match event {
        ProgramEvent::Message(line) => {
            left.retain(|name| !line.ends_with(&format!("dumping database \"{name}\"")))
        }
        ProgramEvent::Second => step.show(left.len() + 1, &format!(", {} MB", size(file.as_file()))),
        ProgramEvent::Output(_) => {}
    };
    let path = file.path().to_string_lossy().into_owned();
    run(command(&["--no-sync", "--file", &path]), "", report).await?;
    anyhow::ensure!(
        left.is_empty(),
        "pg_dumpall has left out {}; hint: each database must be open, and have ALLOW_CONNECTIONS true",
        some_of(&left)
    );
    // The dump has the role as which it was made.
    writeln!(std::fs::File::options().append(true).open(&path)?, "DROP ROLE {reader};")?;
    Ok(())
}
