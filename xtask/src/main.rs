//! Developer commands: `cargo xtask COMMAND`.

mod check;
mod job_table;
mod packages;
mod test;
mod workspace;

use anyhow::bail;
use std::process::ExitCode;
use test::TestSize;
use test::long::RunScope;

const USAGE: &str = "usage: cargo xtask COMMAND

  test                 the quick run: every test at its small size, from a fixed seed
  test NAME            the quick unit and cluster tests whose names contain NAME
  test unit [NAME]     tests of the crates
  test cluster [NAME]  quick tests against real clusters
  test model [NAME]    the model checker: mutants and the smaller models, or one of either
  test sim [SEED]      simulated clusters: the fixed seeds, or one seed
  test fuzz [TARGET]   fuzzing: all targets, or one
  test-changed [BASE]  the quick tests of what has changed since they last passed, or since the commit BASE
  test-all [PART]      every kind of test and fault from a fresh seed, or the jobs or tests named PART
  soak [PART]          the repetitions of those tests, which take hours
                       both skip jobs that have passed with the same inputs, unless PART or --again is given
  lint                 formatting, clippy, rustdoc, dependencies, and `check`
  check                layers, module cycles, type names, safety rules, the table of jobs, links, public items
  record-api           list the public items of the previous release, for `check`
  docs                 regenerate the reference";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match run(&arguments.iter().map(String::as_str).collect::<Vec<_>>()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &[&str]) -> anyhow::Result<()> {
    std::env::set_current_dir(workspace::root())?;
    match arguments {
        ["test"] => test::quick::all(),
        ["test-changed"] => test::quick::changed(None),
        ["test-changed", base] => test::quick::changed(Some(base)),
        ["test-all", rest @ ..] | ["test", "all", rest @ ..] => test::long::run(TestSize::Full, scope(rest)?),
        ["soak", rest @ ..] => test::long::run(TestSize::Soak, scope(rest)?),
        ["test", kind] => test::part(kind, None),
        ["test", kind, name] => test::part(kind, Some(name)),
        ["lint"] => test::part("lint", None),
        ["check" | "edges"] => check::run(),
        ["docs"] => test::regenerate_docs(),
        ["record-api"] => check::api::record(),
        ["help" | "--help" | "-h"] => {
            println!("{USAGE}");
            Ok(())
        }
        _ => bail!("{USAGE}"),
    }
}

fn scope<'a>(arguments: &[&'a str]) -> anyhow::Result<RunScope<'a>> {
    match arguments {
        [] => Ok(RunScope::Outdated),
        ["--again"] => Ok(RunScope::Everything),
        [part] => Ok(RunScope::Part(part)),
        _ => bail!("{USAGE}"),
    }
}
