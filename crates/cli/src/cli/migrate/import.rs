//! The course of `quorate import`. It keeps no state: the target's roles and databases tell what is done.

use super::copy::{DatabaseCopier, UNFINISHED};
use super::findings::some_of;
use super::login::ProgramLogin;
use super::options::{ImportArgs, read_passwords};
use super::plan::{ImportPlan, MAINTENANCE, plan};
use super::programs::{ClientPrograms, until_signal};
use super::reader::with_reader;
use super::target::{TargetFacts, TargetServer};
use super::{compare, scripts, survey};
use crate::cli::exit;
use crate::cli::output::{age, print, say};
use anyhow::{Context, anyhow, bail};
use quorate_admin::language::quote;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Instant;

pub async fn import(args: ImportArgs) -> anyhow::Result<()> {
    let began = Instant::now();
    let source = ProgramLogin::of_source(&args.source).ok_or_else(|| {
        let hint = "write postgresql://USER@HOST:5432/postgres, and give the password in PGPASSWORD, and an sslpassword in a service file";
        exit::with(exit::USAGE, format!("the source is not a valid URL; hint: {hint}"))
    })?;
    let server = TargetServer { args: &args.target };
    let mut facts = server.facts().await?;
    facts.databases.retain(|name| !name.starts_with(UNFINISHED));
    let directory = tempfile::Builder::new().prefix("quorate-import-").tempdir_in(&args.work_dir);
    let directory =
        directory.map_err(|error| anyhow!("{error}; hint: name another directory with --work-dir"))?;
    let (plan, programs) = until_signal(examine(&args, &source, &facts, directory.path())).await?;

    let output = &args.target.admin.common.output;
    match output.is_for_people() {
        true if plan.findings.0.is_empty() => {}
        true => print(&plan.findings.text())?,
        false => output.table(&plan.findings.table())?,
    }
    match plan.findings.obstacles() {
        0 => {}
        1 => bail!("there is an obstacle, and nothing was changed"),
        count => bail!("there are {count} obstacles, and nothing was changed"),
    }
    let size = plan.databases.iter().map(|one| one.source.objects.bytes).sum::<u64>().div_ceil(1_000_000);
    let (roles, databases) = (counted(plan.roles.len(), "role"), counted(plan.databases.len(), "database"));
    let amount = format!("{roles} and {databases} of {size} MB");
    if args.check {
        say(&format!("No obstacle. With --offline in place of --check, {amount} are imported."));
        return Ok(());
    }

    prepare(&server, &facts, &plan).await?;
    let work = async |target: &ProgramLogin| {
        let (directory, jobs) = (directory.path(), args.jobs);
        let copier =
            DatabaseCopier { programs: &programs, source: &source, target, server: &server, directory, jobs };
        until_signal(copy_all(&copier, &plan)).await?;
        with_reader(&programs, target, async |reader| compare_all(&copier, &plan, reader).await).await
    };
    let hint = "the same command goes on with the database that it was at";
    let outcome = server.as_admin("quorate import", work).await;
    let (rows, differences) = outcome.map_err(|error| match format!("{error:#}") {
        text if text.contains("; hint: ") => error,
        text => anyhow!("{text}; hint: {hint}"),
    })?;
    if !differences.is_empty() {
        bail!(
            "the copy differs from the source: {}; hint: one side was written to, or the database was there before. Stop \
             the writers, drop that database at the target, and repeat the command",
            differences.join("; ")
        );
    }
    let (time, name) = (age(began.elapsed().as_secs()), &facts.name);
    say(&format!(
        "Imported {amount} in {time}. All {rows} rows are as at the source. Applications log in as ROLE@{name}."
    ));
    Ok(())
}

fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

async fn examine(
    args: &ImportArgs,
    login: &ProgramLogin,
    facts: &TargetFacts,
    directory: &Path,
) -> anyhow::Result<(ImportPlan, ClientPrograms)> {
    let mut passwords = args.passwords.as_deref().map(read_passwords).transpose()?.unwrap_or_default();
    let mut source = survey::server(&args.programs.find(0..=u32::MAX)?, login).await.context("the source")?;
    // A dump suits the version of its pg_dump and later ones, and pg_dump reads no later server.
    let (from, to) = (source.major, facts.number("major"));
    let programs = args.programs.find(from..=from.max(to)).map_err(|error| match from > to {
        true => anyhow!("the source is PostgreSQL {from}, and new databases get {to}; hint: install PostgreSQL {from} on all nodes"),
        false => error,
    })?;
    say(&format!("examining {} of PostgreSQL {from}", counted(source.databases.len(), "database")));
    survey::databases(&programs, login, (&mut source, &args.choices), directory)
        .await
        .context("the source")?;
    if let (false, Some(password)) = (source.shows_passwords, &login.password) {
        passwords.entry(source.user.clone()).or_insert(password.clone());
    }
    Ok((plan(source, facts, &args.choices, &passwords), programs))
}

/// What only an operator can do.
async fn prepare(server: &TargetServer<'_>, facts: &TargetFacts, plan: &ImportPlan) -> anyhow::Result<()> {
    let name = server.quoted();
    if facts.admin.is_none() {
        let password = quorate_config::hex(rand::random::<[u8; 16]>());
        server
            .ask(&format!("CREATE SERVER {name} ADMIN {} PASSWORD '{password}'", quote::name(&plan.admin)))
            .await?;
        say(&format!(
            "created the server. Its admin login is {}@{}, with the password {password}",
            plan.admin, facts.name
        ));
    }
    if !plan.extensions.is_empty() {
        let settings = server.ask(&format!("SHOW SETTINGS OF {name}")).await?;
        let before =
            settings.iter().filter(|row| row.text("setting") == "extensions").map(|row| row.text("value"));
        let all = Vec::from_iter(
            before.filter(|names| *names != "-").chain(plan.extensions.iter().map(String::as_str)),
        );
        server.ask(&format!("ALTER SERVER {name} SET extensions = {}", quote::text(&all.join(",")))).await?;
    }
    Ok(())
}

async fn copy_all(copier: &DatabaseCopier<'_>, plan: &ImportPlan) -> anyhow::Result<()> {
    let DatabaseCopier { programs, target, .. } = *copier;
    say("creating the roles");
    let existing: BTreeSet<String> = programs.row(target, "SELECT jsonb_agg(rolname) FROM pg_roles").await?;
    let kept = Vec::from_iter(
        plan.roles.iter().map(|role| role.name.clone()).filter(|name| existing.contains(name)),
    );
    if !kept.is_empty() {
        say(&format!("these exist, and stay as they are: {}", some_of(&kept)));
    }
    programs.execute(target, &scripts::roles(plan, &existing, quorate_proxy::scram::verifier)).await?;
    for database in &plan.databases {
        copier.copy(database).await.with_context(|| format!("database {}", database.name))?;
    }
    Ok(())
}

/// Returns the number of rows, and the differences.
async fn compare_all(
    copier: &DatabaseCopier<'_>,
    plan: &ImportPlan,
    reader: &str,
) -> anyhow::Result<(u64, Vec<String>)> {
    let DatabaseCopier { programs, source, target, .. } = *copier;
    let (mut rows, mut differences) = (0, Vec::new());
    for database in
        plan.databases.iter().filter(|one| one.name != MAINTENANCE || one.source.schema.has_objects())
    {
        let comparison = compare::compare(programs, (source, target), database, reader).await?;
        rows += comparison.rows;
        if !comparison.differences.is_empty() {
            differences.push(format!("in {}, {}", database.name, some_of(&comparison.differences)));
        }
    }
    Ok((rows, differences))
}
