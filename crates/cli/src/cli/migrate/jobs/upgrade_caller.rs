//! `quorate upgrade-database` as the caller of a job: it passes its options on, and prints what the job reports.

use crate::cli::client::AdminConnection;
use crate::cli::exit;
use crate::cli::migrate::upgrade::{UpgradeDatabaseArgs, upgrade_database};
use crate::cli::output::say;
use crate::failure::{CommandFailure, has_sqlstate};
use quorate_admin::execute::STATEMENT_LIMIT;
use quorate_admin::language::quote;
use std::time::Instant;
use tokio::signal::unix::{SignalKind, signal};
use tokio_postgres::error::SqlState;

const GOES_ON: &str = "the upgrade goes on. Repeat the command to follow it, or give --abort to cancel it";

/// A check changes too little to need a job, and a cluster with nodes of the previous release has no jobs.
pub async fn upgrade_as_job(args: UpgradeDatabaseArgs) -> anyhow::Result<()> {
    let Some(statement) = statement(&args).filter(|_| !args.check) else {
        return upgrade_database(args).await;
    };
    if is_given("--work-dir") {
        say("note: --work-dir has no effect, because the cluster's leader does the work");
    }
    if is_given("--pg-bin") {
        say("note: the cluster's leader runs its own programs, so --pg-bin only chooses their major");
    }
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let outcome = tokio::select! {
        _ = interrupt.recv() => Err(exit::with_hint(exit::UNKNOWN_OUTCOME, "interrupted", GOES_ON)),
        _ = terminate.recv() => Err(exit::with_hint(exit::UNKNOWN_OUTCOME, "terminated", GOES_ON)),
        outcome = follow(&args, &statement) => outcome,
    };
    match outcome {
        Err(error) if lacks_jobs(&error) => {
            say("note: a node has the previous release, so this command does the work itself");
            upgrade_database(args).await
        }
        outcome => outcome.map_err(as_of_command),
    }
}

/// Whether some node is too old for jobs. An old node answers with a syntax error, and a new one names the release that
/// every node needs.
fn lacks_jobs(error: &anyhow::Error) -> bool {
    has_sqlstate(error, &SqlState::SYNTAX_ERROR)
        || CommandFailure::of(error).message.contains("or later on every node")
}

/// Whether the option is on the command line, and not only a default or a variable.
fn is_given(option: &str) -> bool {
    std::env::args_os().any(|word| word.to_string_lossy().split('=').next() == Some(option))
}

async fn follow(args: &UpgradeDatabaseArgs, statement: &str) -> anyhow::Result<()> {
    let connection = AdminConnection::open(&args.access.admin).await?;
    loop {
        let began = Instant::now();
        let outcome = connection.run(statement, |_| Ok(())).await;
        // The statement rejoins the job, which may take longer than the admin port allows.
        let is_timed_out =
            |error| has_sqlstate(error, &SqlState::QUERY_CANCELED) && began.elapsed() >= STATEMENT_LIMIT;
        if !outcome.as_ref().is_err_and(is_timed_out) {
            return outcome;
        }
    }
}

/// The job's own errors are worded for this command, and need no SQLSTATE.
fn as_of_command(error: anyhow::Error) -> anyhow::Error {
    let mut failure = CommandFailure::of(&error);
    if failure.status == Some(exit::UNKNOWN_OUTCOME) {
        failure.hint = Some(GOES_ON.to_owned());
    }
    if let Some(message) = failure.message.strip_suffix(&format!(" ({})", SqlState::SYSTEM_ERROR.code())) {
        failure.message = message.to_owned();
    }
    failure.into()
}

/// `None` if the database's name lacks its server.
fn statement(args: &UpgradeDatabaseArgs) -> Option<String> {
    let (server, database) = args.database.split_once('.')?;
    let goal = match args.to.filter(|_| !args.abort) {
        None => "ABORT".to_owned(),
        Some(major) if args.prepare => format!("TO {major} PREPARE"),
        Some(major) if args.rehearse => format!("TO {major} REHEARSE"),
        Some(major) => format!("TO {major}"),
    };
    let work = &args.work;
    let mut options = vec![
        format!("max_pause = {}", work.max_pause),
        format!("jobs = {}", work.jobs),
        format!("output = {}", quote::text(&args.access.admin.common.output.format_name())),
    ];
    // The leader runs programs of its own. Those of this machine only tell it which major to prefer.
    let programs = args.to.and_then(|to| work.programs.find(0..=to).ok());
    options.extend(programs.map(|programs| format!("programs = {}", programs.major)));
    options.extend(args.lose_slots.then(|| "lose_slots".to_owned()));
    options.extend(args.skip_unsupported.then(|| "skip_unsupported".to_owned()));
    for (option, values) in
        [("skip_extension_data", &args.extension_data.skipped), ("accept", &work.accepted)]
    {
        options.extend(values.iter().map(|value| format!("{option} = {}", quote::text(value))));
    }
    let name = format!("{}.{}", quote::name(server), quote::name(database));
    Some(format!("RUN UPGRADE OF {name} {goal} WITH ({})", options.join(", ")))
}
