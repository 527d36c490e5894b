//! `quorate plan`, `apply` and `destroy`.

mod failure;
mod passwords;
mod replies;
mod scripts;
mod waves;
mod worker;

use super::client::ClientArgs;
use super::exit;
use super::output::{print, printable, say};
use crate::failure::hinted;
use anyhow::{Context, bail};
use clap::Args;
use passwords::PasswordBook;
use quorate_admin::language::setting::{shown, stored};
use quorate_proxy::sql::tokens::tokenize;
use quorate_units::{DeploymentUnit, UnitError, UnitInstance, UnitStep, tenant_list};
use std::collections::BTreeMap;
use std::path::PathBuf;
use worker::{UnitGoal, UnitWorker};

/// Faults that are told at once.
const MAX_FAULTS: usize = 20;

#[derive(Args)]
pub struct PlanArgs {
    /// The unit's file.
    #[arg(index = 1)]
    file: Option<PathBuf>,
    /// Values of its parameters. With --tenants, they stand for empty cells.
    #[arg(index = 2, value_name = "NAME=VALUE")]
    values: Vec<String>,
    /// A table with a row for each instance and a column for each parameter, as a spreadsheet saves it.
    #[arg(long, value_name = "CSV", requires = "file")]
    tenants: Option<PathBuf>,
    #[command(flatten)]
    admin: ClientArgs,
}

#[derive(Args)]
#[command(mut_arg("file", |file| file.required(true)))]
pub struct ApplyArgs {
    /// Drop the databases and roles that the file marks as absent.
    #[arg(long)]
    allow_drop: bool,
    /// Append new passwords to this file, which only its owner can read. Otherwise they go to stdout.
    #[arg(long, value_name = "FILE")]
    passwords: Option<PathBuf>,
    /// Instances that are worked on at once.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..=32))]
    jobs: u8,
    #[command(flatten)]
    plan: PlanArgs,
}

#[derive(Args)]
pub struct DestroyArgs {
    /// The instance's logical server, as SHOW UNITS lists it.
    server: String,
    /// Without it, the statements are only printed.
    #[arg(long)]
    allow_drop: bool,
    #[command(flatten)]
    admin: ClientArgs,
}

/// Fails with all of them, or the first.
fn refuse_if_any(faults: Vec<String>) -> anyhow::Result<()> {
    if let [only] = &faults[..] {
        bail!("{only}");
    }
    faults.iter().take(MAX_FAULTS).for_each(|fault| say(fault));
    anyhow::ensure!(faults.is_empty(), "{} instances have faults, so nothing was changed", faults.len());
    Ok(())
}

fn instances(args: &PlanArgs) -> anyhow::Result<Vec<UnitInstance>> {
    let (unit, mut given) =
        (DeploymentUnit::load(args.file.as_deref().context("no unit was named")?)?, BTreeMap::new());
    for value in &args.values {
        let usage = || {
            exit::with_hint(
                exit::USAGE,
                format!("{value:?} is not NAME=VALUE"),
                "a list of tenants follows --tenants",
            )
        };
        let (name, value) = value.split_once('=').ok_or_else(usage)?;
        given.insert(name.trim().to_lowercase(), value.to_owned());
    }
    let fill = |values: &BTreeMap<_, _>| {
        unit.instance(values, &|setting, typed| Ok(shown(setting, &stored(setting, typed)?)))
    };
    let Some(path) = &args.tenants else { return Ok(vec![fill(&given)?]) };
    let rows = tenant_list::parse(&quorate_units::read(path)?, &unit.parameters());
    let (mut all, mut lines, mut faults) = (Vec::new(), BTreeMap::new(), Vec::new());
    for row in rows.map_err(|fault| UnitError::in_file(path, fault))? {
        let once = |instance: UnitInstance| match lines.insert(instance.server.clone(), row.line) {
            Some(first) => Err(UnitError(format!("server {} is in line {first} too", instance.server))),
            None => Ok(instance),
        };
        match fill(&given.clone().into_iter().chain(row.values).collect()).and_then(once) {
            Ok(instance) => all.push(instance),
            Err(fault) => faults.push(format!("{}: line {}: {fault}", path.display(), row.line)),
        }
    }
    refuse_if_any(faults).map(|()| all)
}

/// The instances that lack something, and how many there are in all.
async fn plans(args: &PlanArgs) -> anyhow::Result<(Vec<(UnitInstance, Vec<UnitStep>)>, usize)> {
    let (all, mut worker) = (instances(args)?, UnitWorker::new(&args.admin));
    let (count, mut plans, mut faults) = (all.len(), Vec::new(), Vec::new());
    for instance in all {
        match quorate_units::plan(&instance, &worker.state(&instance.server).await?) {
            Ok(steps) if steps.is_empty() => {}
            Ok(steps) => plans.push((instance, steps)),
            Err(fault) => faults.push(fault.0),
        }
    }
    refuse_if_any(faults).map(|()| (plans, count))
}

fn print_steps(title: &str, steps: &[UnitStep]) -> std::io::Result<()> {
    print(&printable(&format!(
        "-- {title}\n{}",
        String::from_iter(steps.iter().map(|step| format!("{step}\n")))
    )))
}

pub async fn plan(args: PlanArgs) -> anyhow::Result<()> {
    if args.file.is_none() {
        return super::admin::run(&args.admin, "SHOW PLAN").await;
    }
    let (plans, count) = plans(&args).await?;
    for (instance, steps) in &plans {
        print_steps(&format!("{}: {} version {}", instance.server, instance.unit, instance.version), steps)?;
    }
    say(&format!("{} of {count} instances would change", plans.len()));
    Ok(())
}

pub async fn apply(args: ApplyArgs) -> anyhow::Result<()> {
    let (plans, count) = plans(&args.plan).await?;
    let drop = plans.iter().flat_map(|(_, steps)| steps).find(|step| matches!(step, UnitStep::Drop(_)));
    if let Some(drop) = drop.filter(|_| !args.allow_drop) {
        let drop = drop.to_string();
        let semicolon = tokenize(drop.as_bytes()).find(|token| token.is(";"));
        let drop = &drop[..semicolon.map_or(drop.len(), |token| token.at)];
        bail!(hinted(
            format!("nothing was changed, because the plan has {drop}"),
            "read \"quorate plan\", and add --allow-drop"
        ));
    }
    let passwords = PasswordBook::open(args.passwords.as_deref()).context("the file for the passwords")?;
    let goals = Vec::from_iter(plans.into_iter().map(|(instance, _)| UnitGoal::Instance(Box::new(instance))));
    let workers = (0..args.jobs).map(|_| UnitWorker::new(&args.plan.admin).with(&passwords, args.allow_drop));
    waves::run(&goals, workers.collect()).await?;
    say(&format!("{} of {count} instances were changed; all are up to date", goals.len()));
    Ok(())
}

pub async fn destroy(args: DestroyArgs) -> anyhow::Result<()> {
    let passwords = PasswordBook::open(None)?;
    let (mut worker, server) =
        (UnitWorker::new(&args.admin).with(&passwords, true), args.server.to_lowercase());
    let steps = quorate_units::plan_removal(&server, &worker.state(&server).await?)?;
    if steps.is_empty() {
        bail!(hinted(format!("server {server} does not exist"), "SHOW UNITS lists the instances"));
    }
    if !args.allow_drop {
        print_steps(&server, &steps)?;
        bail!(hinted("nothing was removed", "add --allow-drop. Only backups bring the data back"));
    }
    worker.reach(&UnitGoal::Removal(server.clone())).await?;
    say(&format!("{server} is removed"));
    Ok(())
}
