//! The course of `quorate import`. It keeps no state: the target's roles and databases tell what is done.

use super::copy::{DatabaseCopier, UNFINISHED};
use super::findings::FindingKind::Obstacle;
use super::findings::FindingSubject;
use super::findings::some_of;
use super::login::ServerLogin;
use super::online::{self, Ending, ImportSource, OnlineImport};
use super::options::{ImportArgs, read_passwords};
use super::plan::{ImportPlan, MAINTENANCE, PlannedDatabase, plan};
use super::programs::{ClientPrograms, until_signal};
use super::reader::{with_named_reader, with_reader};
use super::target::{TargetFacts, TargetServer};
use super::unprivileged::WorkDirectory;
use super::{compare, scripts, survey};
use crate::cli::exit;
use crate::cli::output::{age, say};
use crate::failure::{CommandFailure, hinted};
use anyhow::Context;
use quorate_admin::language::quote;
use std::collections::BTreeSet;
use std::time::Instant;

pub async fn import(args: ImportArgs) -> anyhow::Result<()> {
    let began = Instant::now();
    let (mut source, server, choices) = (login_of(&args.source)?, args.target.server(), &args.choices);
    let mut facts = server.facts(None).await?;
    facts.databases.retain(|name| !name.starts_with(UNFINISHED));
    let (mut control, mut moved) = (None, Vec::new());
    if !choices.offline {
        // A database cannot be closed from inside.
        source =
            source.to(if choices.name_of(MAINTENANCE) == MAINTENANCE { MAINTENANCE } else { "template1" });
    }
    source.default_roles = source.row(include_str!("default_roles.sql")).await.context("the source")?;
    if !choices.offline {
        let origin = ImportSource { login: &source, server: &server, facts: &facts, upgraded: None };
        let held = control.insert(origin.take_control(args.check).await.context("the source")?);
        let state = origin.settle(held, choices, args.check).await?;
        if args.abort {
            return origin.abort(held, &state).await;
        }
        facts.databases.retain(|name| !state.importing.contains_key(name));
        moved = state.moved;
    }
    let directory = args.work.directory()?;
    let (mut plan, programs) = until_signal(examine(&args, &source, &facts, &moved, &directory)).await?;
    if !moved.is_empty() && plan.databases.iter().all(|one| one.name == MAINTENANCE) {
        say(&format!("The cutover has happened: {} open here, and closed at the source.", some_of(&moved)));
        return Ok(());
    }
    let for_nodes = args.source_for_nodes.as_deref().map(login_of).transpose()?.unwrap_or(source.clone());
    if !choices.offline && !for_nodes.is_by_tcp() {
        let remedy = "give --source-for-nodes postgresql://HOST:5432, or --offline";
        plan.findings.add(
            Obstacle,
            &FindingSubject::Source,
            "its URL names no host that the nodes can reach",
            remedy,
        );
    }
    plan.findings.report(&args.target.access.admin.common.output)?;
    let size = plan.databases.iter().map(|one| one.source.objects.bytes).sum::<u64>().div_ceil(1_000_000);
    let (roles, databases) = (counted(plan.roles.len(), "role"), counted(plan.databases.len(), "database"));
    let amount = format!("{roles} and {databases} of {size} MB");
    if args.check {
        say(&format!("No obstacle. Without --check, {amount} are imported."));
        return Ok(());
    }

    prepare(&server, &facts, &plan).await?;
    let work = async |target: &ServerLogin| {
        let directory = &directory;
        let jobs = args.work.jobs;
        let copier =
            DatabaseCopier { programs: &programs, source: &source, target, server: &server, directory, jobs };
        until_signal(copy_all(&copier, &plan, choices.offline)).await?;
        let Some(control) = &control else {
            let (rows, differences) =
                with_reader(target, async |reader| compare_all(&copier, &plan, reader).await).await?;
            anyhow::ensure!(
                differences.is_empty(),
                hinted(
                    format!("the copy differs from the source: {}", differences.join("; ")),
                    "one side was written to, or the database was there before. Stop \
                 the writers, drop that database at the target, and repeat the command"
                )
            );
            return Ok((rows, None));
        };
        let origin = ImportSource { login: &source, server: &server, facts: &facts, upgraded: None };
        let (reader, ending) =
            (origin.reader_name(), if args.cutover { Ending::Cutover } else { Ending::Follow });
        let databases = Vec::from_iter(plan.databases.iter().filter(|one| one.name != MAINTENANCE));
        let online = OnlineImport {
            origin,
            copier: &copier,
            for_nodes: &for_nodes,
            reader: &reader,
            major: None,
            work: &args.work,
        };
        with_named_reader(target, &reader, online.run(control, &databases, ending)).await
    };
    let (rows, pause) = server.as_admin("quorate import", work).await.map_err(with_hint_to_repeat)?;
    let (time, name) = (age(began.elapsed().as_secs()), &facts.name);
    let done = format!("Imported {amount} in {time}. All {rows} rows are as at the source.");
    say(&match pause {
        None if choices.offline => format!("{done} Applications log in as ROLE@{name}."),
        None => format!(
            "{done} The databases follow it until you repeat the command with --cutover, or with --abort."
        ),
        Some(pause) => format!(
            "{done} The source was closed {:.1} s before they opened here, and stays closed. Applications log in as ROLE@{name}.",
            pause.as_secs_f64()
        ),
    });
    Ok(())
}

fn login_of(url: &str) -> anyhow::Result<ServerLogin> {
    ServerLogin::of_source(url).ok_or_else(|| {
        let hint = "write postgresql://USER@HOST:5432/postgres, and give the password in PGPASSWORD, and an sslpassword in a service file";
        exit::with_hint(exit::USAGE, "the source is not a valid URL", hint)
    })
}

pub fn with_hint_to_repeat(error: anyhow::Error) -> anyhow::Error {
    match CommandFailure::of(&error) {
        CommandFailure { hint: Some(_), .. } => error,
        failure => hinted(failure.message, "the same command goes on with the database that it was at"),
    }
}

fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

async fn examine(
    args: &ImportArgs,
    login: &ServerLogin,
    facts: &TargetFacts,
    moved: &[String],
    directory: &WorkDirectory,
) -> anyhow::Result<(ImportPlan, ClientPrograms)> {
    let mut passwords = args.passwords.as_deref().map(read_passwords).transpose()?.unwrap_or_default();
    let mut source = survey::server(login).await.context("the source")?;
    source.databases.iter_mut().for_each(|one| one.has_moved = moved.contains(&one.name));
    // A dump suits the version of its pg_dump and later ones, and pg_dump reads no later server.
    let (from, to) = (source.major, facts.number("major"));
    let programs = args.work.programs.find(from..=from.max(to)).map_err(|error| match from > to {
        true => hinted(
            format!("the source is PostgreSQL {from}, and new databases get {to}"),
            format!("install PostgreSQL {from} on all nodes"),
        ),
        false => error,
    })?;
    say(&format!("examining {} of PostgreSQL {from}", counted(source.databases.len(), "database")));
    survey::databases(&programs, login, (&mut source, &args.choices), directory)
        .await
        .context("the source")?;
    if let (false, Some(password)) = (source.shows_passwords, login.password()) {
        passwords.entry(source.user.clone()).or_insert(password.to_owned());
    }
    let mut plan = plan(source, facts, &args.choices, &passwords);
    let fills_own = |one: &PlannedDatabase| one.name == MAINTENANCE && one.source.schema.has_objects();
    if args.choices.offline && programs.major < to && plan.databases.iter().any(fills_own) {
        let text = format!("its objects are compared with the target's, which needs pg_dump {to}");
        let remedy = format!("install the client programs of PostgreSQL {to}, or give --rename postgres=NEW");
        plan.findings.add(Obstacle, &FindingSubject::Database(MAINTENANCE.to_owned()), text, remedy);
    }
    if !args.choices.offline {
        online::find_obstacles(login, &mut plan, false).await.context("the source")?;
    }
    Ok((plan, programs))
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

/// An online import copies only the roles, and the settings of `postgres`, in this way.
async fn copy_all(copier: &DatabaseCopier<'_>, plan: &ImportPlan, is_offline: bool) -> anyhow::Result<()> {
    let target = copier.target;
    say("creating the roles");
    let existing: BTreeSet<String> = target.row("SELECT jsonb_agg(rolname) FROM pg_roles").await?;
    let kept = Vec::from_iter(
        plan.roles.iter().map(|role| role.name.clone()).filter(|name| existing.contains(name)),
    );
    if !kept.is_empty() {
        say(&format!("these exist, and stay as they are: {}", some_of(&kept)));
    }
    target.run_script(&scripts::roles(plan, &existing, quorate_proxy::scram::verifier)).await?;
    for database in plan.databases.iter().filter(|one| is_offline || one.name == MAINTENANCE) {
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
    let target = copier.target.as_reader(reader);
    let (mut rows, mut differences) = (0, Vec::new());
    for database in
        plan.databases.iter().filter(|one| one.name != MAINTENANCE || one.source.schema.has_objects())
    {
        let comparison = compare::compare(copier.source, &target, database).await?;
        rows += comparison.rows;
        if !comparison.differences.is_empty() {
            differences.push(format!("in {}, {}", database.name, some_of(&comparison.differences)));
        }
    }
    Ok((rows, differences))
}
